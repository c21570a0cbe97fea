package cli

import (
	"errors"
	"path"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/transport"
)

// Several tests share these stubServer responses.
const (
	stubService = `job {id: "web-1" state: JOB_STATE_RUNNING spec {name: "web" kind: JOB_KIND_SERVICE service {}}
		serving {previous {name: "web" kind: JOB_KIND_SERVICE service {}}}}`
	stubQuarantine = `quarantined {content {manifest_sha256: "abcdefabcdefabcdefabcdefabcdefab"}}`
)

// stubServer accepts every RPC of every service. It records the first request message and sends one
// response.
type stubServer struct {
	responses map[string]string // text format, by method name; the default is an empty message
	addr      string

	mu    sync.Mutex
	calls []stubCall
}

type stubCall struct {
	method    string
	authority string // the address that the client dialed
	request   proto.Message
}

// start serves s on loopback, and returns an app that has credentials for s in dir.
func (s *stubServer) start(t *testing.T) (a *clibase.App, out, errOut *lockedBuffer, dir string) {
	server := grpc.NewServer(append(transport.GRPCServerOptions(), grpc.UnknownServiceHandler(s.handleRPC))...)
	return serveOverTLS(t, server, "u-1", func(addr string) { s.addr = addr })
}

func (s *stubServer) handleRPC(_ any, stream grpc.ServerStream) error {
	name, _ := grpc.MethodFromServerStream(stream)
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(name[1:], "/", ".")))
	if err != nil {
		return err
	}
	method := found.(protoreflect.MethodDescriptor)
	request, response := dynamicpb.NewMessage(method.Input()), dynamicpb.NewMessage(method.Output())
	if err := stream.RecvMsg(request); err != nil {
		return err
	}
	s.mu.Lock()
	s.calls = append(s.calls, stubCall{path.Base(name), strings.Join(metadata.ValueFromIncomingContext(stream.Context(), ":authority"), ""), request})
	s.mu.Unlock()
	if err := prototext.Unmarshal([]byte(s.responses[path.Base(name)]), response); err != nil {
		return err
	}
	if method.Name() == "SendContent" { // an upload without chunks receives three responses
		return errors.Join(stream.SendMsg(response), stream.SendMsg(response), stream.SendMsg(response))
	}
	return stream.SendMsg(response)
}
