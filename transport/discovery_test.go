package transport_test

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// fakeReferringAgent is an agent that responds to FindServers with fixed addresses or a fixed
// error.
type fakeReferringAgent struct {
	fakeJoinService
	addrs   []string
	err     error
	request atomic.Pointer[pb.FindServersRequest]
}

func (r *fakeReferringAgent) FindServers(_ context.Context, req *pb.FindServersRequest) (*pb.FindServersResponse, error) {
	r.request.Store(req)
	return &pb.FindServersResponse{ServerAddrs: r.addrs}, r.err
}

// TestJoinThroughAgentsSendsSecretOnlyToServer joins through an agent that rejects the token and an
// agent that names itself and a server of another CA before the real server.
func TestJoinThroughAgentsSendsSecretOnlyToServer(t *testing.T) {
	a, addr, token := startFakeJoinServer(t, agentRole)
	impostor, impostorAddr, _ := startFakeJoinServer(t, agentRole)
	thief := &fakeJoinServer{ca: a.ca, record: a.record}
	denier := &fakeReferringAgent{fakeJoinService: fakeJoinService{join: thief.handleJoin}, err: fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "no")}
	denierAddr := serveGRPC(t, newMemberCredentials(t, a.ca, agentRole, "n-8"), denier)
	liar := &fakeReferringAgent{fakeJoinService: fakeJoinService{join: thief.handleJoin}, addrs: []string{denierAddr, impostorAddr, addr}}
	liarAddr := serveGRPC(t, newMemberCredentials(t, a.ca, agentRole, "n-9"), liar)

	req := transport.JoinRequest{Addrs: []string{denierAddr}, Token: token, Role: agentRole, MemberID: "n-1"}
	_, err := transport.Join(newTimeoutContext(t), req)
	want := "the agent at " + denierAddr + " reports that the join token is unknown, expired or revoked (hint: create a new token with llmos token create --role agent)"
	if err == nil || err.Error() != want {
		t.Errorf("Join() returned %v, want %s", err, want)
	}
	req.Addrs = append(req.Addrs, liarAddr)
	if _, err := transport.Join(newTimeoutContext(t), req); err != nil {
		t.Fatal(err)
	}
	if thief.requestCount() != 0 || impostor.requestCount() != 0 {
		t.Errorf("Join() sent the token secret %d times to agents and %d times to the impostor, want 0 and 0", thief.requestCount(), impostor.requestCount())
	}
	proof := liar.request.Load().GetProof()
	if !bytes.Equal(proof, transport.TokenProof(a.record.SecretSha256, "n-9")) || bytes.Equal(proof, denier.request.Load().GetProof()) {
		t.Errorf("Join() sent the token proof %x, want a proof specific to agent n-9", proof)
	}
}

// TestJoinTriesEveryAddressOfName gives one name a server, a closed port, and hosts that never
// respond.
func TestJoinTriesEveryAddressOfName(t *testing.T) {
	_, addr, token := startFakeJoinServer(t, agentRole)
	_, port, _ := net.SplitHostPort(addr)
	ips := []string{"127.0.0.2", "127.0.0.1"}
	for _, ip := range []string{"127.0.0.3", "127.0.0.4", "127.0.0.5"} {
		silent, err := net.Listen("tcp", net.JoinHostPort(ip, port))
		if err != nil {
			t.Skipf("cannot listen on a second loopback address: %v", err)
		}
		defer silent.Close()
		ips = append(ips, ip)
	}
	lookup := func(_ context.Context, host string) ([]string, error) {
		if host != "members.test" {
			return nil, &net.DNSError{Name: host, Err: "no such host"}
		}
		return ips, nil
	}
	req := transport.JoinRequest{Addrs: []string{unusedAddr(t), "missing.test:" + port, "members.test:" + port}, Lookup: lookup, Token: token, Role: agentRole, MemberID: "n-1"}
	if _, err := transport.Join(newTimeoutContext(t), req); err != nil {
		t.Fatal(err)
	}
}

func TestAgentJoinRetriesAfterRateLimit(t *testing.T) {
	a, addr, token := startFakeJoinServer(t, agentRole)
	a.refuse = []error{fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "too many attempts to join the cluster")}
	if _, err := transport.Join(newTimeoutContext(t), transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agentRole, MemberID: "n-1"}); err != nil {
		t.Fatal(err)
	}
}
