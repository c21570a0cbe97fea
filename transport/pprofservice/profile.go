// Package pprofservice implements ProfileService, which returns Go runtime (pprof) profiles of a server
// or agent. A server forwards requests that name another member.
package pprofservice

import (
	"bufio"
	"context"
	"errors"
	"io"
	"runtime"
	"runtime/pprof"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

const (
	defaultDuration = 10 * time.Second
	maxDuration     = time.Minute
	partBytes       = 256 << 10
	// One sample per this many nanoseconds blocked; cheap on a busy server.
	blockProfileRate     = 100_000
	mutexProfileFraction = 100 // one in this many contention events is sampled
)

// needsDurationByKind lists the supported profile kinds and whether each is collected over a period
// of time.
var needsDurationByKind = map[string]bool{"cpu": true, "block": true, "mutex": true, "heap": false, "allocs": false, "goroutine": false}

// MemberDialer returns a connection to the named member. It returns nil and no error if the member
// is this process.
type MemberDialer func(ctx context.Context, member string) (grpc.ClientConnInterface, error)

type service struct {
	pb.UnimplementedProfileServiceServer
	dialMember MemberDialer // nil on an agent, which accepts requests only from servers
	busy       chan struct{}
}

// RegisterService registers ProfileService on s. A server passes dialMember to forward requests for
// other members. An agent passes nil.
func RegisterService(s grpc.ServiceRegistrar, dialMember MemberDialer) {
	pb.RegisterProfileServiceServer(s, &service{dialMember: dialMember, busy: make(chan struct{}, 1)})
}

// TakeProfile streams the requested profile. A process collects only one profile at a time.
func (s *service) TakeProfile(req *pb.TakeProfileRequest, stream grpc.ServerStreamingServer[pb.ProfilePart]) error {
	duration := time.Duration(req.GetSpanMs()) * time.Millisecond
	needsDuration, known := needsDurationByKind[req.GetKind()]
	switch {
	case !known:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown profile type %q", req.GetKind()).Hint("use cpu, heap, allocs, goroutine, block or mutex").At("kind", 0)
	case duration < 0 || duration > maxDuration:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid profile duration %s", duration).Hint("use a duration of at most %s", maxDuration).At("span_ms", 0)
	case duration == 0:
		duration = defaultDuration
	}
	if s.dialMember == nil {
		if id, ok := transport.PeerIdentity(stream.Context()); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
			return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only a server can request a profile from an agent").Hint("to request the profile through a server, run: llmos debug profile NODE")
		}
	} else if conn, err := s.dialMember(stream.Context(), req.GetMember()); err != nil {
		return err
	} else if conn != nil {
		return forwardRequest(conn, &pb.TakeProfileRequest{Kind: req.Kind, SpanMs: req.SpanMs}, stream)
	}
	select {
	case s.busy <- struct{}{}:
		defer func() { <-s.busy }()
	default:
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "another profile of this process is already being collected").Hint("try again in a moment")
	}
	if !needsDuration {
		duration = 0
	}
	out := bufio.NewWriterSize(streamWriter{stream}, partBytes)
	if err := writeProfile(stream.Context(), out, req.GetKind(), duration); err != nil {
		return err
	}
	return out.Flush()
}

// writeProfile collects a profile for duration and writes the profile to w.
func writeProfile(ctx context.Context, w io.Writer, kind string, duration time.Duration) error {
	switch kind {
	case "cpu":
		if err := pprof.StartCPUProfile(w); err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot start the CPU profile: %w", err)
		}
		defer pprof.StopCPUProfile()
		return ctxtime.Sleep(ctx, duration)
	case "block":
		runtime.SetBlockProfileRate(blockProfileRate)
		defer runtime.SetBlockProfileRate(0)
	case "mutex":
		defer runtime.SetMutexProfileFraction(runtime.SetMutexProfileFraction(mutexProfileFraction))
	case "heap":
		runtime.GC() // A heap profile reflects the last completed garbage collection.
	}
	if duration != 0 {
		if err := ctxtime.Sleep(ctx, duration); err != nil {
			return err
		}
	}
	return pprof.Lookup(kind).WriteTo(w, 0)
}

// streamWriter is an io.Writer that sends data as ProfilePart messages.
type streamWriter struct {
	stream grpc.ServerStreamingServer[pb.ProfilePart]
}

func (w streamWriter) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		n := min(len(rest), partBytes)
		if err := w.stream.Send(&pb.ProfilePart{Data: rest[:n]}); err != nil {
			return 0, err
		}
		rest = rest[n:]
	}
	return len(b), nil
}

func forwardRequest(conn grpc.ClientConnInterface, req *pb.TakeProfileRequest, stream grpc.ServerStreamingServer[pb.ProfilePart]) error {
	from, err := pb.NewProfileServiceClient(conn).TakeProfile(stream.Context(), req)
	if err != nil {
		return fault.Crossed(err, false)
	}
	for {
		part, err := from.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fault.Crossed(err, false)
		}
		if err := stream.Send(part); err != nil {
			return err
		}
	}
}
