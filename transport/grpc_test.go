package transport_test

import (
	"context"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// fakeJoinService is a fake JoinService. Renew returns the caller's identity, and Join calls the
// join function. FindServers rejects every token.
type fakeJoinService struct {
	pb.UnimplementedJoinServiceServer
	join func(ctx context.Context, req *pb.JoinRequest) (*pb.JoinResponse, error)
}

func (p *fakeJoinService) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewResponse, error) {
	id, ok := transport.PeerIdentity(ctx)
	if !ok {
		return &pb.RenewResponse{CertificateDer: []byte("nobody")}, nil
	}
	return &pb.RenewResponse{CertificateDer: []byte(id.String())}, nil
}

func (p *fakeJoinService) Join(ctx context.Context, req *pb.JoinRequest) (*pb.JoinResponse, error) {
	return p.join(ctx, req)
}

func (p *fakeJoinService) FindServers(context.Context, *pb.FindServersRequest) (*pb.FindServersResponse, error) {
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the token is unknown")
}

// serveGRPC serves the service on a new Port until the test ends, and returns the port's address.
func serveGRPC(t *testing.T, creds *transport.Credentials, service pb.JoinServiceServer) (addr string) {
	t.Helper()
	p := openPort(t, creds)
	s := grpc.NewServer(transport.GRPCServerOptions()...)
	pb.RegisterJoinServiceServer(s, service)
	done := make(chan error, 1)
	l := p.Listener(transport.ProtoGRPC)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		<-done
	})
	return p.Addr().String()
}

func newTimeoutContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func TestGRPCHandlerSeesCallerIdentity(t *testing.T) {
	authority := newCA(t, testClusterID)
	addr := serveGRPC(t, newMemberCredentials(t, authority, serverRole, "s-1"), &fakeJoinService{})
	for _, role := range []pb.MemberRole{serverRole, agentRole, userRole} {
		creds := newMemberCredentials(t, authority, role, "m-1")
		client, err := transport.NewGRPCClient(addr, creds, serverRole)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := pb.NewJoinServiceClient(client).Renew(newTimeoutContext(t), &pb.RenewRequest{})
		if err != nil || string(resp.CertificateDer) != creds.Identity().String() {
			t.Errorf("the handler's PeerIdentity() = %q (error %v), want %v", resp.GetCertificateDer(), err, creds.Identity())
		}
		client.Close()
	}
	if _, ok := transport.PeerIdentity(context.Background()); ok {
		t.Error("PeerIdentity() of a context without an RPC = true, want false")
	}
}

func TestGRPCClientVerifiesServerRoleAndID(t *testing.T) {
	authority := newCA(t, testClusterID)
	addr := serveGRPC(t, newMemberCredentials(t, authority, agentRole, "n-1"), &fakeJoinService{})
	creds := newMemberCredentials(t, authority, serverRole, "s-1")
	for _, c := range []struct {
		want      pb.MemberRole
		member    string
		wantError string
	}{
		{serverRole, "", "expected role server"},
		{agentRole, "n-2", "expected member n-2"},
		{agentRole, "n-1", ""},
		{anyRole, "", ""},
	} {
		client, err := transport.NewGRPCMemberClient(addr, creds, c.want, c.member)
		if err != nil {
			t.Fatal(err)
		}
		_, err = pb.NewJoinServiceClient(client).Renew(newTimeoutContext(t), &pb.RenewRequest{})
		if c.wantError == "" && err != nil {
			t.Errorf("Renew() on a client that requires role %v and member %q failed: %v", c.want, c.member, err)
		}
		if c.wantError != "" && (status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), c.wantError)) {
			t.Errorf("Renew() on a client that requires role %v and member %q returned %v, want Unavailable with %q", c.want, c.member, err, c.wantError)
		}
		client.Close()
	}
}

func TestGRPCServerRejectsNonTLSConnections(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(transport.GRPCServerOptions()...)
	pb.RegisterJoinServiceServer(s, &fakeJoinService{})
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	defer func() { s.Stop(); <-done }()
	client, err := grpc.NewClient("passthrough:///"+l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := pb.NewJoinServiceClient(client).Renew(newTimeoutContext(t), &pb.RenewRequest{}); err == nil {
		t.Fatal("Renew() over a connection without TLS succeeded, want an error")
	}
}

func TestGRPCEnforcesMessageSizeLimit(t *testing.T) {
	authority := newCA(t, testClusterID)
	addr := serveGRPC(t, newMemberCredentials(t, authority, serverRole, "s-1"), &fakeJoinService{})
	client, err := transport.NewGRPCClient(addr, newMemberCredentials(t, authority, agentRole, "n-1"), serverRole)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	renew := func(size int) error {
		_, err := pb.NewJoinServiceClient(client).Renew(newTimeoutContext(t), &pb.RenewRequest{CsrDer: make([]byte, size)})
		return err
	}
	if err := renew(transport.MaxMessageBytes - 64); err != nil {
		t.Errorf("Renew() with a message under the size limit failed: %v", err)
	}
	if err := renew(transport.MaxMessageBytes + 1); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("Renew() with a message over the size limit returned %v, want ResourceExhausted", err)
	}
}

func TestGRPCClientReconnectsAfterServerRestart(t *testing.T) {
	authority := newCA(t, testClusterID)
	creds := newMemberCredentials(t, authority, serverRole, "s-1")
	start := func(addr string) (*transport.Port, func()) {
		var p *transport.Port
		wait.For(t, "the server's address to become free", func() (ok bool) {
			var err error
			p, err = transport.Listen(addr, creds, newDiscardLogger())
			return err == nil
		})
		s := grpc.NewServer(transport.GRPCServerOptions()...)
		pb.RegisterJoinServiceServer(s, &fakeJoinService{})
		done := make(chan struct{}, 2)
		l := p.Listener(transport.ProtoGRPC)
		go func() { _ = p.Serve(); done <- struct{}{} }()
		go func() { _ = s.Serve(l); done <- struct{}{} }()
		return p, func() { p.Close(); s.Stop(); <-done; <-done }
	}
	p, stop := start("127.0.0.1:0")
	client, err := transport.NewGRPCClient(p.Addr().String(), newMemberCredentials(t, authority, agentRole, "n-1"), serverRole)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	call := func() error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := pb.NewJoinServiceClient(client).Renew(ctx, &pb.RenewRequest{})
		return err
	}
	wait.For(t, "the first server to respond", func() bool { return call() == nil })
	stop()
	if err := call(); err == nil {
		t.Fatal("Renew() on a stopped server succeeded, want an error")
	}
	_, stop = start(p.Addr().String())
	defer stop()
	wait.For(t, "the restarted server to respond", func() bool { return call() == nil })
}

// TestClientWaitsForRestartingMember simulates a restarting member whose port refuses the first
// connection. A call that did not wait would fail with that error.
func TestClientWaitsForRestartingMember(t *testing.T) {
	authority := newCA(t, testClusterID)
	addr := serveGRPC(t, newMemberCredentials(t, authority, serverRole, "s-1"), &fakeJoinService{})
	creds, refused := newMemberCredentials(t, authority, userRole, "m-1"), false
	client, err := transport.NewGRPCClient(addr, creds, serverRole, grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		if !refused {
			refused = true
			return nil, syscall.ECONNREFUSED
		}
		return transport.DialMember(ctx, addr, transport.ProtoGRPC, creds, serverRole, "")
	}))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	transport.WaitUntilConnected(newTimeoutContext(t), client)
	if _, err := pb.NewJoinServiceClient(client).Renew(newTimeoutContext(t), &pb.RenewRequest{}); err != nil || !refused {
		t.Errorf("Renew() returned %v with first connection refused = %t, want success after a refused connection", err, refused)
	}
}
