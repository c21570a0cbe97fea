package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/requestfields"
	"llmos/transport"
)

// A call allocates at most this much, in the client and the server together.
const (
	baseCallBytes      = 64 << 20
	callBytesPerByte   = 100
	maxLimitErrorBytes = 1000
)

// callOnce sends one request, and returns the error of the first response.
func callOnce(ctx context.Context, conn *grpc.ClientConn, method protoreflect.MethodDescriptor, request proto.Message) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	name := fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name())
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, name)
	if err != nil {
		return err
	}
	_ = stream.SendMsg(request) // RecvMsg returns the cause
	_ = stream.CloseSend()
	if err := stream.RecvMsg(requestfields.NewMessage(method.Output())); !errors.Is(err, io.EOF) {
		return fault.Crossed(err, false)
	}
	return nil
}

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

// TestEveryFieldAtAndBeyondItsLimit sends each request as the least privileged user who may send it.
func TestEveryFieldAtAndBeyondItsLimit(t *testing.T) {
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
			var conn *grpc.ClientConn
			for _, user := range []string{"vera", "rita", "olga", "nina", "admin"} {
				conn = c.dialAsUser(user)
				if fault.Kind(callOnce(t.Context(), conn, method, plausibleRequest(method.Input()))) != denied {
					break
				}
			}
			for _, limit := range requestfields.Limits(method.Input(), visited) {
				if limit.Max < transport.MaxMessageBytes { // gRPC itself rejects a larger message
					request := plausibleRequest(method.Input())
					checkAtLimit(t, conn, method, limit, request)
					checkBeyondLimit(t, conn, method, limit, request)
				}
			}
		})
	}
}

func checkBeyondLimit(t *testing.T, conn *grpc.ClientConn, method protoreflect.MethodDescriptor, limit requestfields.Limit, request proto.Message) {
	limit.Fill(request, limit.Max+1)
	err := callOnce(t.Context(), conn, method, request)
	exceeds := fmt.Sprintf("; the limit is %d", limit.Max)
	isRejected := fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT && strings.Contains(err.Error(), exceeds)
	if !isRejected || !strings.Contains(fault.From(err).Fault.Field, string(limit.Field().Name())) {
		t.Errorf("beyond the limit of %s, the call returned %.300v, want an error that names the field", limit, err)
	}
	if isRejected && len(err.Error()) > maxLimitErrorBytes {
		t.Errorf("beyond the limit of %s, the error has %d bytes", limit, len(err.Error()))
	}
}

func checkAtLimit(t *testing.T, conn *grpc.ClientConn, method protoreflect.MethodDescriptor, limit requestfields.Limit, request proto.Message) {
	limit.Fill(request, limit.Max)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := callOnce(t.Context(), conn, method, request)
	runtime.ReadMemStats(&after)
	size := proto.Size(request)
	if used := int(after.TotalAlloc - before.TotalAlloc); used > baseCallBytes+callBytesPerByte*size {
		t.Errorf("at the limit of %s, a request of %d bytes allocated %d bytes", limit, size, used)
	}
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_INTERNAL {
		t.Errorf("at the limit of %s, the call returned %.300v", limit, err)
	}
}
