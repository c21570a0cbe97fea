package requestfields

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
)

// A call allocates at most this much, in the client and the server together.
const (
	baseCallBytes    = 64 << 20
	callBytesPerByte = 100
)

const maxLimitErrorBytes = 1000

// Call is one request of a caller.
type Call struct {
	Conn    *grpc.ClientConn
	Method  protoreflect.MethodDescriptor
	Request proto.Message
}

// Send sends the request, and returns the error of the first response.
func (c Call) Send(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	name := fmt.Sprintf("/%s/%s", c.Method.Parent().FullName(), c.Method.Name())
	stream, err := c.Conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, name)
	if err != nil {
		return err
	}
	_ = stream.SendMsg(c.Request) // RecvMsg returns the cause
	_ = stream.CloseSend()
	if err := stream.RecvMsg(NewMessage(c.Method.Output())); !errors.Is(err, io.EOF) {
		return fault.Crossed(err, false)
	}
	return nil
}

// CheckBeyondLimit exceeds a limit, and expects a short error that names the field.
func (c Call) CheckBeyondLimit(t *testing.T, limit Limit) {
	limit.Fill(c.Request, limit.Max+1)
	err := c.Send(t.Context())
	exceeds := fmt.Sprintf("; the limit is %d", limit.Max)
	isRejected := fault.Kind(err) == pb.ErrorKind_ERROR_KIND_LIMIT && strings.Contains(err.Error(), exceeds)
	if !isRejected || !strings.Contains(fault.From(err).Fault.Field, string(limit.Field().Name())) {
		t.Errorf("beyond the limit of %s, the call returned %.300v, want an error that names the field", limit, err)
	}
	if isRejected && len(err.Error()) > maxLimitErrorBytes {
		t.Errorf("beyond the limit of %s, the error has %d bytes", limit, len(err.Error()))
	}
}

// CheckAtLimit fills a field to its limit, and checks the memory that the call allocates in this process.
func (c Call) CheckAtLimit(t *testing.T, limit Limit) {
	limit.Fill(c.Request, limit.Max)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := c.Send(t.Context())
	runtime.ReadMemStats(&after)
	size := proto.Size(c.Request)
	if used := int(after.TotalAlloc - before.TotalAlloc); used > baseCallBytes+callBytesPerByte*size {
		t.Errorf("at the limit of %s, a request of %d bytes allocated %d bytes", limit, size, used)
	}
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_INTERNAL {
		t.Errorf("at the limit of %s, the call returned %.300v", limit, err)
	}
}
