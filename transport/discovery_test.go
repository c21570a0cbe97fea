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

// referrer is an agent that responds to FindServers with fixed addresses or a fixed error.
type referrer struct {
	peers
	addrs   []string
	err     error
	request atomic.Pointer[pb.FindServersRequest]
}

func (r *referrer) FindServers(_ context.Context, req *pb.FindServersRequest) (*pb.FindServersResponse, error) {
	r.request.Store(req)
	return &pb.FindServersResponse{ServerAddrs: r.addrs}, r.err
}

// TestJoinThroughAgentsSendsSecretOnlyToServer joins through an agent that rejects the token and an
// agent that names itself and a server of another CA before the real server.
func TestJoinThroughAgentsSendsSecretOnlyToServer(t *testing.T) {
	a, addr, token := newCluster(t, agent)
	impostor, impostorAddr, _ := newCluster(t, agent)
	thief := &admitter{ca: a.ca, record: a.record}
	denier := &referrer{peers: peers{join: thief.join}, err: fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "no")}
	denierAddr := serveGRPC(t, member(t, a.ca, agent, "n-8"), denier)
	liar := &referrer{peers: peers{join: thief.join}, addrs: []string{denierAddr, impostorAddr, addr}}
	liarAddr := serveGRPC(t, member(t, a.ca, agent, "n-9"), liar)

	req := transport.JoinRequest{Addrs: []string{denierAddr}, Token: token, Role: agent, MemberID: "n-1"}
	_, err := transport.Join(within(t), req)
	want := "the agent at " + denierAddr + " reports that the join token is unknown, expired or revoked (hint: create a new token with llmos token create --role agent)"
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
	req.Addrs = append(req.Addrs, liarAddr)
	if _, err := transport.Join(within(t), req); err != nil {
		t.Fatal(err)
	}
	if thief.seen() != 0 || impostor.seen() != 0 {
		t.Errorf("the agents received the secret %d times, and the impostor %d times", thief.seen(), impostor.seen())
	}
	proof := liar.request.Load().GetProof()
	if !bytes.Equal(proof, transport.TokenProof(a.record.SecretSha256, "n-9")) || bytes.Equal(proof, denier.request.Load().GetProof()) {
		t.Errorf("the proof %x is not bound to the agent", proof)
	}
}

// TestJoinTriesEveryAddressOfName gives one name a server, a closed port, and hosts that never
// respond.
func TestJoinTriesEveryAddressOfName(t *testing.T) {
	_, addr, token := newCluster(t, agent)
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
	req := transport.JoinRequest{Addrs: []string{unused(t), "missing.test:" + port, "members.test:" + port}, Lookup: lookup, Token: token, Role: agent, MemberID: "n-1"}
	if _, err := transport.Join(within(t), req); err != nil {
		t.Fatal(err)
	}
}

func TestAgentJoinRetriesAfterRateLimit(t *testing.T) {
	a, addr, token := newCluster(t, agent)
	a.refuse = []error{fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "too many attempts to join the cluster")}
	if _, err := transport.Join(within(t), transport.JoinRequest{Addrs: []string{addr}, Token: token, Role: agent, MemberID: "n-1"}); err != nil {
		t.Fatal(err)
	}
}
