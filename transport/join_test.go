package transport_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// fakeJoinServer is a fake of the server side of Join. It accepts one token, which only one member
// can use.
type fakeJoinServer struct {
	ca     *keyring.CA
	record *pb.JoinToken

	mu              sync.Mutex
	secrets         [][]byte // every token secret received
	corruptResponse func(*pb.JoinResponse)
	refuse          []error // errors to return for the first requests, in order
}

func (a *fakeJoinServer) handleJoin(_ context.Context, req *pb.JoinRequest) (*pb.JoinResponse, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.secrets = append(a.secrets, req.Secret)
	if len(a.refuse) > 0 {
		err := a.refuse[0]
		a.refuse = a.refuse[1:]
		return nil, err
	}
	sum := sha256.Sum256(req.Secret)
	if req.TokenId != a.record.Id || !bytes.Equal(sum[:], a.record.SecretSha256) || req.Role != a.record.Role {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the join token is not known")
	}
	if a.record.UsedBy != "" && a.record.UsedBy != req.MemberId {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the join token has been used by %s", a.record.UsedBy).
			Hint("make another with `llmos token create`")
	}
	a.record.UsedBy = req.MemberId
	id := transport.Identity{ClusterID: a.ca.ClusterID(), Role: req.Role, MemberID: req.MemberId}
	der, err := a.ca.IssueCertificate(req.CsrDer, id, req.Hosts, transport.NodeCertificateLifetime, time.Now())
	if err != nil {
		return nil, err
	}
	resp := &pb.JoinResponse{ClusterId: a.ca.ClusterID(), CertificateDer: der, CaCertificateDer: a.ca.CertificateDER(),
		ServerAddrs: []string{"127.0.0.1:1"}, GossipKey: make([]byte, 32)}
	if req.Role == serverRole {
		if resp.CaKeyDer, err = a.ca.KeyDER(); err != nil {
			return nil, err
		}
		resp.TaskSecret = []byte("task secret")
	}
	if a.corruptResponse != nil {
		a.corruptResponse(resp)
	}
	return resp, nil
}

func (a *fakeJoinServer) requestCount() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.secrets)
}

// startFakeJoinServer serves a fakeJoinServer, and returns it with its address and a join token for
// the role.
func startFakeJoinServer(t *testing.T, role pb.MemberRole) (_ *fakeJoinServer, addr string, _ transport.Token) {
	t.Helper()
	authority := newCA(t, testClusterID)
	token, record, err := authority.NewJoinToken(role, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	a := &fakeJoinServer{ca: authority, record: record}
	return a, serveGRPC(t, newMemberCredentials(t, authority, serverRole, "s-1"), &fakeJoinService{join: a.handleJoin}), token
}

// unusedAddr returns a loopback address on which nothing listens.
func unusedAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}

func TestJoinIssuesCertificateForEveryRole(t *testing.T) {
	for _, role := range []pb.MemberRole{serverRole, agentRole, userRole} {
		a, addr, token := startFakeJoinServer(t, role)
		req := transport.JoinRequest{Addrs: []string{unusedAddr(t), addr}, Token: token, Role: role, MemberID: "m-1", Hosts: []string{"127.0.0.1", "node.example"}}
		got, err := transport.Join(newTimeoutContext(t), req)
		if err != nil {
			t.Fatalf("Join() as %v failed: %v", role, err)
		}
		if id := got.Credentials.Identity(); id != (transport.Identity{ClusterID: testClusterID, Role: role, MemberID: "m-1"}) {
			t.Errorf("Join() returned a certificate for %v, want member m-1 with role %v", id, role)
		}
		if got.ClusterID != testClusterID || len(got.ServerAddrs) != 1 || (role == serverRole) != (len(got.CAKeyDER) > 0) {
			t.Errorf("Join() as %v = %+v, want this cluster, one server address and the CA key only for a server", role, got)
		}
		// The certificate must also work for the cluster's other services.
		client, err := transport.NewGRPCClient(addr, got.Credentials, serverRole)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := pb.NewJoinServiceClient(client).Renew(newTimeoutContext(t), &pb.RenewRequest{})
		if err != nil || string(resp.CertificateDer) != got.Credentials.Identity().String() {
			t.Errorf("Renew() as %v = %q, %v, want the joined identity", role, resp.GetCertificateDer(), err)
		}
		client.Close()
		// The same member may reuse the token, but another member may not.
		if _, err := transport.Join(newTimeoutContext(t), req); err != nil {
			t.Errorf("a repeated Join() by the same member failed: %v", err)
		}
		req.MemberID = "m-2"
		_, err = transport.Join(newTimeoutContext(t), req)
		if f := fault.From(err); f == nil || f.Fault.Kind != pb.ErrorKind_ERROR_KIND_DENIED || !strings.Contains(f.Fault.Message, "used by m-1") {
			t.Errorf("Join() by a second member returned %v, want a DENIED error that the token was used by m-1", err)
		}
		if n := a.requestCount(); n != 3 {
			t.Errorf("the server received %d join requests, want 3 because a rejected request is not retried", n)
		}
	}
}

// TestJoinTokenIsNotSentToServerWithWrongCA checks that the client does not send the token's secret
// to a server whose CA differs from the one that the token pins.
func TestJoinTokenIsNotSentToServerWithWrongCA(t *testing.T) {
	_, _, token := startFakeJoinServer(t, agentRole)
	impostor, addr, _ := startFakeJoinServer(t, agentRole) // The impostor has the same cluster ID but a different CA.
	_, err := transport.Join(newTimeoutContext(t), transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agentRole, MemberID: "n-1"})
	f := fault.From(err)
	want := "the certificate authority of the cluster at " + addr + " does not match the token"
	if f == nil || f.Fault.Kind != pb.ErrorKind_ERROR_KIND_DENIED || f.Fault.Message != want || f.Fault.Hint == "" {
		t.Errorf("Join() returned %v, want the DENIED error %q with a hint", err, want)
	}
	if n := impostor.requestCount(); n != 0 {
		t.Fatalf("the server with the wrong CA received %d join requests, want 0", n)
	}
}

// TestJoinTokenIsNotSentToPeerThatIsNotServer checks that a stolen agent certificate cannot be used
// to collect token secrets, even though the right CA signed it.
func TestJoinTokenIsNotSentToPeerThatIsNotServer(t *testing.T) {
	authority := newCA(t, testClusterID)
	token, record, err := authority.NewJoinToken(agentRole, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	thief := &fakeJoinServer{ca: authority, record: record}
	addr := serveGRPC(t, newMemberCredentials(t, authority, agentRole, "n-9"), &fakeJoinService{join: thief.handleJoin})
	_, err = transport.Join(newTimeoutContext(t), transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agentRole, MemberID: "n-1"})
	if f := fault.From(err); f == nil || f.Fault.Kind != pb.ErrorKind_ERROR_KIND_DENIED ||
		!strings.Contains(f.Fault.Message, "the agent at "+addr) {
		t.Errorf("Join() through an agent returned %v, want a DENIED error that names the agent", err)
	}
	if n := thief.requestCount(); n != 0 {
		t.Fatalf("the agent received %d join requests, want 0", n)
	}
}

func TestJoinFollowsLeaderRedirect(t *testing.T) {
	leader, leaderAddr, token := startFakeJoinServer(t, agentRole)
	follower := &fakeJoinServer{ca: leader.ca, record: leader.record}
	notLeader := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "s-2 is not the leader")
	notLeader.Fault.LeaderAddr = leaderAddr
	noLeader := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "there is no leader now")
	follower.refuse = []error{noLeader, notLeader}
	addr := serveGRPC(t, newMemberCredentials(t, leader.ca, serverRole, "s-2"), &fakeJoinService{join: follower.handleJoin})
	if _, err := transport.Join(newTimeoutContext(t), transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agentRole, MemberID: "n-1"}); err != nil {
		t.Fatal(err)
	}
	if leader.requestCount() != 1 || follower.requestCount() != 2 {
		t.Fatalf("the leader received %d join requests and the follower %d, want 1 and 2", leader.requestCount(), follower.requestCount())
	}
}

func TestJoinErrorsExplainCause(t *testing.T) {
	_, _, token := startFakeJoinServer(t, agentRole)
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	go func() {
		for {
			c, err := plain.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			c.Close()
		}
	}()
	nobody := unusedAddr(t)
	good := transport.JoinRequest{Addrs: []string{nobody}, Token: token, Role: agentRole, MemberID: "n-1"}
	for _, c := range []struct {
		name      string
		change    func(*transport.JoinRequest)
		kind      pb.ErrorKind
		wantError string
	}{
		{"nobody", func(*transport.JoinRequest) {}, pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no server is reachable at " + nobody},
		{"not llmos", func(r *transport.JoinRequest) { r.Addrs = []string{plain.Addr().String()} }, pb.ErrorKind_ERROR_KIND_DENIED, "cannot verify the server at " + plain.Addr().String()},
		{"no address", func(r *transport.JoinRequest) { r.Addrs = nil }, pb.ErrorKind_ERROR_KIND_INVALID, "no server address"},
		{"no member", func(r *transport.JoinRequest) { r.MemberID = "" }, pb.ErrorKind_ERROR_KIND_INVALID, "the member ID is empty"},
		{"no role", func(r *transport.JoinRequest) { r.Role = anyRole }, pb.ErrorKind_ERROR_KIND_INVALID, "must be server, agent or user"},
	} {
		req := good
		c.change(&req)
		_, err := transport.Join(newTimeoutContext(t), req)
		if f := fault.From(err); f == nil || f.Fault.Kind != c.kind || !strings.Contains(f.Fault.Message, c.wantError) {
			t.Errorf("%s: Join() returned %v, want kind %v and %q", c.name, err, c.kind, c.wantError)
		}
	}
}

func TestCanceledJoinReturnsLastServerError(t *testing.T) {
	a, addr, token := startFakeJoinServer(t, agentRole)
	for range 100 {
		a.refuse = append(a.refuse, fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "there is no leader now"))
	}
	// Cancel after two rejections, to cover a retry without waiting for the 30-second timeout.
	ctx, cancel := context.WithCancel(newTimeoutContext(t))
	defer cancel()
	go func() {
		wait.For(t, "the server to receive two join requests", func() bool { return a.requestCount() >= 2 })
		cancel()
	}()
	_, err := transport.Join(ctx, transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agentRole, MemberID: "n-1"})
	if f := fault.From(err); f == nil || f.Fault.Kind != pb.ErrorKind_ERROR_KIND_UNAVAILABLE || !strings.Contains(f.Fault.Message, "there is no leader now") {
		t.Fatalf("a canceled Join() returned %v, want an UNAVAILABLE error with the server's last message", err)
	}
}

func TestJoinRejectsInvalidResponse(t *testing.T) {
	for name, corrupt := range map[string]func(*testing.T, *fakeJoinServer, *pb.JoinResponse){
		"foreign authority": func(t *testing.T, _ *fakeJoinServer, r *pb.JoinResponse) {
			r.CaCertificateDer = newCA(t, testClusterID).CertificateDER()
		},
		"foreign key": func(t *testing.T, a *fakeJoinServer, r *pb.JoinResponse) {
			key, err := transport.GenerateKey()
			if err != nil {
				t.Error(err)
			}
			r.CertificateDer = issueCertificate(t, a.ca, key, agentRole, "n-1", time.Now(), transport.NodeCertificateLifetime)
		},
		"no certificate":   func(_ *testing.T, _ *fakeJoinServer, r *pb.JoinResponse) { r.CertificateDer = nil },
		"other cluster":    func(_ *testing.T, _ *fakeJoinServer, r *pb.JoinResponse) { r.ClusterId = "c-other" },
		"short gossip key": func(_ *testing.T, _ *fakeJoinServer, r *pb.JoinResponse) { r.GossipKey = r.GossipKey[:16] },
	} {
		a, addr, token := startFakeJoinServer(t, agentRole)
		a.corruptResponse = func(r *pb.JoinResponse) { corrupt(t, a, r) }
		_, err := transport.Join(newTimeoutContext(t), transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agentRole, MemberID: "n-1"})
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INTERNAL || !strings.Contains(err.Error(), "invalid response from "+addr+": ") {
			t.Errorf("%s: Join() returned %v, want an INTERNAL \"invalid response\" error", name, err)
		}
	}
}
