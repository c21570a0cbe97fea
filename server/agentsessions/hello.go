package agentsessions

import (
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const helloTimeout = 10 * time.Second // for the first message of a session

// Stream is the server's side of an agent session's gRPC stream.
type Stream = grpc.BidiStreamingServer[pb.AgentMessage, pb.ServerMessage]

// ReceiveHello waits for the first message, which must be a Hello.
func ReceiveHello(stream Stream) (*pb.Hello, error) {
	type received struct {
		m   *pb.AgentMessage
		err error
	}
	ch := make(chan received, 1)
	go func() {
		m, err := stream.Recv()
		ch <- received{m, err}
	}()
	timer := time.NewTimer(helloTimeout)
	defer timer.Stop()
	select {
	case r := <-ch:
		if r.err != nil {
			return nil, r.err
		}
		hello := r.m.GetHello()
		if hello.GetNode() == nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first message of an agent session must be a hello message that identifies the node")
		}
		return hello, nil
	case <-timer.C:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_TIMEOUT, "the agent sent no hello message within %s", helloTimeout)
	}
}
