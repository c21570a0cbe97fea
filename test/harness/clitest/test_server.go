package clitest

import (
	"errors"
	"log/slog"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
)

// ServeOverTLS starts server on loopback, and returns an app that has the credentials of member in
// dir. It passes the server's address to setAddr.
func ServeOverTLS(t *testing.T, server *grpc.Server, member string,
	setAddr func(string)) (a *clibase.App, out, errOut *LockedBuffer, dir string) {
	t.Helper()
	now := time.Now()
	authority, err := keyring.NewCA("c-1", now)
	if err != nil {
		t.Fatal(err)
	}
	issue := func(role pb.MemberRole, id string) *transport.Credentials {
		key, err := transport.GenerateKey()
		if err != nil {
			t.Fatal(err)
		}
		csr, err := transport.NewCSR(key)
		if err != nil {
			t.Fatal(err)
		}
		der, err := authority.IssueCertificate(csr, transport.Identity{ClusterID: "c-1", Role: role, MemberID: id}, []string{"127.0.0.1"}, time.Hour, now)
		if err != nil {
			t.Fatal(err)
		}
		creds, err := transport.NewCredentials(der, key, authority.CertificateDER())
		if err != nil {
			t.Fatal(err)
		}
		return creds
	}
	port, err := transport.Listen("127.0.0.1:0", issue(pb.MemberRole_MEMBER_ROLE_SERVER, "s-1"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	listener := port.Listener(transport.ProtoGRPC)
	go func() { _ = server.Serve(listener) }()
	go func() { _ = port.Serve() }()
	t.Cleanup(func() {
		server.Stop()
		_ = port.Close()
	})
	setAddr(port.Addr().String())
	dir = filepath.Join(t.TempDir(), "client")
	if err := credentials.Save(dir, &credentials.ClientConfig{ClusterID: "c-1", Servers: []string{port.Addr().String()}}, issue(pb.MemberRole_MEMBER_ROLE_USER, member)); err != nil {
		t.Fatal(err)
	}
	a, out, errOut = NewTestApp()
	a.Now = time.Now
	a.LookupEnv = func(name string) (string, bool) { return dir, name == "LLMOS_CLIENT_DIR" }
	return a, out, errOut, dir
}

// Several tests share these StubServer responses.
const (
	StubService = `job {id: "web-1" state: JOB_STATE_RUNNING spec {name: "web" kind: JOB_KIND_SERVICE service {}}
		serving {previous {name: "web" kind: JOB_KIND_SERVICE service {}}}}`
	StubQuarantine = `quarantined {content {manifest_sha256: "abcdefabcdefabcdefabcdefabcdefab"}}`
)

// StubServer accepts every RPC of every service. It records the first request message and sends one
// response.
type StubServer struct {
	Responses map[string]string // text format, by method name; the default is an empty message
	Addr      string

	Mu    sync.Mutex
	Calls []stubCall
}

type stubCall struct {
	Method    string
	Authority string // the address that the client dialed
	Request   proto.Message
}

// Start serves s on loopback, and returns an app that has credentials for s in dir.
func (s *StubServer) Start(t *testing.T) (a *clibase.App, out, errOut *LockedBuffer, dir string) {
	server := grpc.NewServer(append(transport.GRPCServerOptions(), grpc.UnknownServiceHandler(s.HandleRPC))...)
	return ServeOverTLS(t, server, "u-1", func(addr string) { s.Addr = addr })
}

// HandleRPC records a request, and sends the configured response.
func (s *StubServer) HandleRPC(_ any, stream grpc.ServerStream) error {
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
	s.Mu.Lock()
	s.Calls = append(s.Calls, stubCall{path.Base(name), strings.Join(metadata.ValueFromIncomingContext(stream.Context(), ":authority"), ""), request})
	s.Mu.Unlock()
	if err := prototext.Unmarshal([]byte(s.Responses[path.Base(name)]), response); err != nil {
		return err
	}
	if method.Name() == "SendContent" { // an upload without chunks receives three responses
		return errors.Join(stream.SendMsg(response), stream.SendMsg(response), stream.SendMsg(response))
	}
	return stream.SendMsg(response)
}
