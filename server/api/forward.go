package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/server/auth"
	"llmos/transport"
)

// leaderCall holds the two ways to run a call that needs the leader: locally, or through a
// connection to another server. Each function reports whether it sent the client any message.
type leaderCall struct {
	local  func() (sent bool, err error)
	remote func(ctx context.Context, conn *grpc.ClientConn) (sent bool, err error)
}

// runOnLeader runs p locally if this server is the leader, and forwards p otherwise. If there is no
// leader, it waits up to i.leaderTimeout. It retries only after errors that guarantee that nothing
// was applied. A forwarded call is never forwarded again, so two servers that disagree about the
// leader cannot form a loop.
func (i *authInterceptor) runOnLeader(ctx context.Context, c callInfo, write bool, p leaderCall) error {
	timeout := time.NewTimer(i.leaderTimeout)
	defer timeout.Stop()
	overloads := 0
	for {
		requested, _, _ := i.b.Leader()
		sent, err := i.tryOnLeader(ctx, c, write, p)
		if err == nil || sent || c.forwarded || !isSafeToRetry(err) {
			return err
		}
		now := requested // a dying leader returns UNAVAILABLE; retry as soon as the leader changes
		wait := backoff.Delay(leaderPollInterval, maxLeaderPollInterval, overloads)
		for rest := wait; rest > 0 && now == requested; rest -= leaderPollInterval {
			select {
			case <-time.After(leaderPollInterval):
			case <-timeout.C:
				return leaderTimeoutError(err)
			case <-i.b.Stopping():
				return serverStoppingError()
			case <-ctx.Done():
				return fault.From(ctx.Err())
			}
			now, _, _ = i.b.Leader()
		}
		if now != requested {
			overloads = 0
		} else if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			overloads++ // back off, as the leader may be overloaded
		}
	}
}

func (i *authInterceptor) tryOnLeader(ctx context.Context, c callInfo, write bool, p leaderCall) (sent bool, err error) {
	id, addr, isSelf := i.b.Leader()
	if isSelf {
		return p.local()
	}
	// A new leader that is not ready yet reports its own ID with isSelf false.
	if c.forwarded || id == "" || id == i.b.ServerID() {
		return false, notLeaderError(i.b.ServerID(), addr)
	}
	conn, err := i.b.LeaderConn(ctx)
	if err != nil {
		return false, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to the leader %s: %w", id, err)
	}
	ctx, cancel := i.cancelOnLeaderChange(ctx, id, write)
	defer cancel(nil)
	sent, err = p.remote(ctx, conn)
	if cause := context.Cause(ctx); err != nil && (errors.Is(cause, errLeaderChanged) || errors.Is(cause, errStopping)) {
		err = status.Errorf(codes.Unavailable, "%s: %v", id, cause)
	}
	return sent, fault.Crossed(err, write)
}

var (
	errLeaderChanged = errors.New("the cluster leader changed")
	errStopping      = errors.New("the server that forwarded the request is stopping")
)

// cancelOnLeaderChange returns a context that is canceled when a server other than id becomes the
// leader. Otherwise a call to a partitioned or paused leader would block until the client's
// deadline. For a read, the context is also canceled when this server stops. A write may use the
// shutdown grace period to receive its result.
func (i *authInterceptor) cancelOnLeaderChange(ctx context.Context, id string, write bool) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var poll *time.Timer
	armed := make(chan struct{})
	poll = time.AfterFunc(leaderChangeCheckInterval, func() {
		<-armed
		if now, _, _ := i.b.Leader(); now != "" && now != id {
			cancel(errLeaderChanged)
		} else if !write && isStopping(i.b) {
			cancel(errStopping)
		} else if ctx.Err() == nil {
			poll.Reset(leaderChangeCheckInterval)
		}
	})
	close(armed)
	return ctx, func(cause error) {
		poll.Stop()
		cancel(cause)
	}
}

// isSafeToRetry reports whether err guarantees that nothing was applied. A broken connection yields
// UNAVAILABLE for a read, which is retried, and UNKNOWN for a write, which is not. See
// fault.Crossed.
func isSafeToRetry(err error) bool {
	kind := fault.Kind(err)
	return kind == pb.ErrorKind_ERROR_KIND_NOT_LEADER || kind == pb.ErrorKind_ERROR_KIND_UNAVAILABLE
}

func notLeaderError(serverID, leaderAddr string) error {
	f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "server %s is not the cluster leader", serverID)
	if leaderAddr != "" {
		f.Hint("the leader is at %s", leaderAddr)
	}
	f.Fault.LeaderAddr = leaderAddr
	return f
}

// leaderTimeoutError returns the error for a call that timed out waiting for a leader. last is the
// error of the final attempt.
func leaderTimeoutError(last error) error {
	if fault.Kind(last) != pb.ErrorKind_ERROR_KIND_NOT_LEADER {
		return last
	}
	f := fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the cluster currently has no leader; the request was not applied").
		Hint("make sure that a majority of the servers are running and can reach each other")
	f.Fault.LeaderAddr = fault.From(last).Fault.LeaderAddr
	return f
}

// serverStoppingError returns the error for a call that was waiting when shutdown began.
func serverStoppingError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this server is stopping").Hint("the request was not applied; try another server")
}

func isStopping(b Backend) bool {
	select {
	case <-b.Stopping():
		return true
	default:
		return false
	}
}

// methodMessageTypes holds the request and response types of an RPC method.
type methodMessageTypes struct{ in, out protoreflect.MessageType }

// buildMethodTypes returns the message types of every llmos.v1 method, keyed by full method name.
func buildMethodTypes() map[string]methodMessageTypes {
	found := make(map[string]methodMessageTypes)
	forEachRPCMethod(func(full string, m protoreflect.MethodDescriptor) {
		in, errIn := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
		out, errOut := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
		if err := errors.Join(errIn, errOut); err != nil {
			panic(fmt.Sprintf("api: the generated code of %s is incomplete: %v", full, err))
		}
		found[full] = methodMessageTypes{in: in, out: out}
	})
	return found
}

// forEachRPCMethod calls visit for each method of each llmos.v1 service. full is the gRPC method
// name, "/service/method".
func forEachRPCMethod(visit func(full string, m protoreflect.MethodDescriptor)) {
	for _, file := range []protoreflect.FileDescriptor{pb.File_llmos_v1_api_proto, pb.File_llmos_v1_session_proto, pb.File_llmos_v1_recovery_proto, pb.File_llmos_v1_audit_proto, pb.File_llmos_v1_profile_proto, pb.File_llmos_v1_keys_proto, pb.File_llmos_v1_access_proto, pb.File_llmos_v1_task_proto,
		pb.File_llmos_v1_login_proto, pb.File_llmos_v1_secret_proto, pb.File_llmos_v1_notify_proto} {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				visit(fmt.Sprintf("/%s/%s", service.FullName(), m.Name()), m)
			}
		}
	}
}

func (i *authInterceptor) forwardUnary(ctx context.Context, conn *grpc.ClientConn, c callInfo, method string, req proto.Message) (proto.Message, error) {
	limit := forwardTimeout
	if methodPolicies[method].longRunning {
		limit = divideGPUTimeout
	}
	ctx, cancel := context.WithTimeout(withForwardedCaller(ctx, c), limit)
	defer cancel()
	reply := i.types[method].out.New().Interface()
	var trailer metadata.MD
	err := conn.Invoke(ctx, method, req, reply, grpc.Trailer(&trailer))
	sendNotices(ctx, trailer.Get(compat.NoticeMetadataKey))
	if err != nil {
		return nil, err
	}
	return reply, nil
}

// forwardStream relays a server-streaming call one message at a time. Flow control on both
// connections propagates backpressure from a slow client to the leader.
func (i *authInterceptor) forwardStream(ctx context.Context, conn *grpc.ClientConn, c callInfo, method string, req proto.Message, to grpc.ServerStream) (sent bool, err error) {
	ctx, cancel := context.WithCancel(withForwardedCaller(ctx, c))
	defer cancel()
	from, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return false, err
	}
	if err := errors.Join(from.SendMsg(req), from.CloseSend()); err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	for {
		m := i.types[method].out.New().Interface()
		err := from.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			return sent, nil
		}
		if err != nil {
			return sent, err
		}
		sent = true
		if err := to.SendMsg(m); err != nil {
			return sent, err
		}
	}
}

// withForwardedCaller returns an outgoing context whose metadata identifies the original caller to
// the leader.
func withForwardedCaller(ctx context.Context, c callInfo) context.Context {
	return metadata.NewOutgoingContext(ctx, metadata.Pairs(
		callerMetadataKey, formatCaller(c),
		auth.CallerAddrMetadataKey, auth.CallerAddr(ctx),
		compat.TaskMetadataKey, c.task,
		compat.ChangedCodeMetadataKey, reportedCodeChange(ctx)))
}

func formatCaller(c callInfo) string {
	if !c.authenticated {
		return anonymousCaller
	}
	return transport.RoleName(c.caller.Role) + "/" + c.caller.MemberID
}

// parseCaller parses the output of formatCaller.
func parseCaller(s, clusterID string) (transport.Identity, error) {
	word, member, _ := strings.Cut(s, "/")
	role, err := transport.ParseRole(word)
	id := transport.Identity{ClusterID: clusterID, Role: role, MemberID: member}
	if err = errors.Join(err, id.Validate()); err != nil {
		return transport.Identity{}, permissionDenied("a forwarded request has an invalid caller identity %q", s)
	}
	return id, nil
}
