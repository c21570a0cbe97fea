package transport_test

import (
	"context"
	"crypto/x509"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// TestAgentBlocksRevokedNodeUntilRejoin checks that an agent neither accepts nor dials a revoked
// node, and closes that node's open connections. The node is accepted again once it rejoins with a
// new key. A server still accepts the connection, so that it can explain the revocation in its
// response.
func TestAgentBlocksRevokedNodeUntilRejoin(t *testing.T) {
	authority := newCA(t, testClusterID)
	home, other := newMemberCredentials(t, authority, agentRole, "n-1"), newMemberCredentials(t, authority, serverRole, "s-1")
	agents, servers := serveAllProtocols(t, home), serveAllProtocols(t, other)
	bad, again, friend := newMemberCredentials(t, authority, agentRole, "n-2"), newMemberCredentials(t, authority, agentRole, "n-2"), newMemberCredentials(t, authority, agentRole, "n-3")
	theirs := serveAllProtocols(t, bad)
	open, err := transport.Dial(context.Background(), agents.Addr().String(), transport.ProtoGossip, bad, agentRole)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	if _, err := readGreeting(open); err != nil {
		t.Fatal(err)
	}
	revoked := []*pb.ShutNode{{Id: "n-2"}}
	for _, p := range []*transport.Port{agents, servers} {
		p.SetRevokedNodes(revoked)
	}
	if _, err := open.Read(make([]byte, 1)); err == nil {
		t.Error("Read() on a revoked node's open connection succeeded, want the connection closed")
	}
	checkDial := func(label string, to *transport.Port, alpn string, creds *transport.Credentials, role pb.MemberRole, want bool) {
		t.Helper()
		if _, err := dialAndReadGreeting(to.Addr().String(), alpn, creds, role); (err == nil) != want {
			t.Errorf("%s: dialing returned %v, want accepted = %t", label, err, want)
		}
	}
	for _, alpn := range []string{transport.ProtoGRPC, transport.ProtoGossip} {
		checkDial("at an agent, by "+alpn, agents, alpn, bad, agentRole, false)
		checkDial("another node, by "+alpn, agents, alpn, friend, agentRole, true)
		checkDial("asked by an agent, by "+alpn, theirs, alpn, home, agentRole, false)
	}
	checkDial("at a server, which says why", servers, transport.ProtoGRPC, bad, serverRole, true)
	checkDial("at a server, where nothing is said", servers, transport.ProtoGossip, bad, serverRole, false)
	leaf, err := x509.ParseCertificate(again.Certificate())
	if err != nil {
		t.Fatal(err)
	}
	agents.SetRevokedNodes([]*pb.ShutNode{{Id: "n-2", KeySha256: transport.CertificateKeyHash(leaf)}})
	checkDial("with its new key", agents, transport.ProtoGRPC, again, agentRole, true)
	checkDial("with the old one", agents, transport.ProtoGRPC, bad, agentRole, false)
}
