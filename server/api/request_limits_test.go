package api

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/requestfields"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// Exec accepts the first message and ends the session.
func (*contentAgent) Exec(stream grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput]) error {
	_, err := stream.Recv()
	return err
}

// Forward accepts the first message and ends the connection.
func (*contentAgent) Forward(stream grpc.BidiStreamingServer[pb.ForwardInput, pb.ForwardOutput]) error {
	_, err := stream.Recv()
	return err
}

// plausibleRequest returns a request whose common fields name objects that exist.
func plausibleRequest(desc protoreflect.MessageDescriptor) proto.Message {
	m := requestfields.NewMessage(desc).ProtoReflect()
	for name, value := range map[protoreflect.Name]string{"job_id": "train", "node_id": "n-1", "queue": "red", "as_queue": "red"} {
		if field := desc.Fields().ByName(name); field != nil && field.Kind() == protoreflect.StringKind {
			m.Set(field, protoreflect.ValueOfString(value))
		}
	}
	if field := desc.Fields().ByName("spec"); field != nil && field.Message().Name() == "JobSpec" {
		m.Set(field, protoreflect.ValueOfMessage(teamJobSpec("other", "red").ProtoReflect()))
	}
	if field := desc.Fields().ByName("start"); field != nil && field.Message() != nil {
		m.Set(field, protoreflect.ValueOfMessage(plausibleRequest(field.Message()).ProtoReflect()))
	}
	return m.Interface()
}

// forEachLimit calls check for each limit of each request, with a connection of the least privileged user
// who may send the request. Package server tests the other services, and the values beyond the limits.
func forEachLimit(t *testing.T, check func(t *testing.T, c *teamCluster, call requestfields.Call, limit requestfields.Limit)) {
	if testing.Short() {
		t.Skip("sends several hundred large requests")
	}
	visited := map[protoreflect.FullName]bool{}
	for _, method := range requestfields.Methods() {
		if service := method.Parent().Name(); service != "ClusterService" && service != "AccessService" {
			continue
		}
		delete(visited, method.Input().FullName())
		t.Run(string(method.Name()), func(t *testing.T) {
			c := newTeamCluster(t)
			c.startContentAgent()
			job := c.mustSubmit("rita", teamJobSpec("train", "red"))
			c.placeJob(job.Id, "n-2") // the content agent's node
			c.reportAllTaskStates(job.Id, "n-2", taskRunning)
			call := requestfields.Call{Method: method, Request: plausibleRequest(method.Input())}
			for _, user := range []string{"vera", "rita", "olga", "nina", "admin"} {
				call.Conn = c.dialAsUser(user)
				if fault.Kind(call.Send(t.Context())) != denied {
					break
				}
			}
			for _, limit := range requestfields.Limits(method.Input(), visited) {
				if limit.Max < transport.MaxMessageBytes { // gRPC itself rejects a larger message
					call.Request = plausibleRequest(method.Input())
					check(t, c, call, limit)
				}
			}
		})
	}
}

func TestEveryFieldAtItsLimit(t *testing.T) {
	forEachLimit(t, func(t *testing.T, _ *teamCluster, call requestfields.Call, limit requestfields.Limit) {
		call.CheckAtLimit(t, limit)
	})
}

// TestEveryHandlerStopsWhenItsCallerLeaves cancels each call after the server has received the request.
func TestEveryHandlerStopsWhenItsCallerLeaves(t *testing.T) {
	forEachLimit(t, func(t *testing.T, c *teamCluster, call requestfields.Call, limit requestfields.Limit) {
		limit.Fill(call.Request, limit.Max)
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		d := &departure{leave: leave, returned: make(chan struct{}, 1)}
		c.backend.departures.next.Store(d)
		_ = call.Send(ctx) // the call is canceled, unless an interceptor rejects it
		if c.backend.departures.next.Swap(nil) == nil {
			wait.Receive(t, "the handler to return at the limit of "+limit.String(), d.returned, nil)
		}
	})
}

// departure makes a caller leave just before its handler starts to work.
type departure struct {
	leave    context.CancelFunc
	returned chan struct{}
}

func (d *departure) finish() { d.returned <- struct{}{} }

func (d *departure) await(ctx context.Context) {
	d.leave()
	<-ctx.Done()
}

// departures intercepts the calls of a fake server.
type departures struct {
	next atomic.Pointer[departure] // applies to the next call
}

func (ds *departures) interceptUnary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if d := ds.next.Swap(nil); d != nil {
		defer d.finish()
		d.await(ctx)
	}
	return handler(ctx, req)
}

func (ds *departures) interceptStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if d := ds.next.Swap(nil); d != nil {
		defer d.finish()
		stream = departingStream{stream, d}
	}
	return handler(srv, stream)
}

type departingStream struct {
	grpc.ServerStream
	departure *departure
}

func (s departingStream) RecvMsg(m any) error {
	defer s.departure.await(s.Context())
	return s.ServerStream.RecvMsg(m)
}
