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
	authority := newCA(t, cluster)
	home, other := member(t, authority, agent, "n-1"), member(t, authority, server, "s-1")
	agents, servers := serveAll(t, home), serveAll(t, other)
	bad, again, friend := member(t, authority, agent, "n-2"), member(t, authority, agent, "n-2"), member(t, authority, agent, "n-3")
	theirs := serveAll(t, bad)
	open, err := transport.Dial(context.Background(), agents.Addr().String(), transport.ProtoGossip, bad, agent)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	if _, err := hello(open); err != nil {
		t.Fatal(err)
	}
	revoked := []*pb.ShutNode{{Id: "n-2"}}
	for _, p := range []*transport.Port{agents, servers} {
		p.SetRevokedNodes(revoked)
	}
	if _, err := open.Read(make([]byte, 1)); err == nil {
		t.Error("what it had open goes on")
	}
	try := func(label string, to *transport.Port, alpn string, creds *transport.Credentials, role pb.MemberRole, want bool) {
		t.Helper()
		if _, err := visit(to.Addr().String(), alpn, creds, role); (err == nil) != want {
			t.Errorf("%s: let in is not %t: %v", label, want, err)
		}
	}
	for _, alpn := range []string{transport.ProtoGRPC, transport.ProtoGossip} {
		try("at an agent, by "+alpn, agents, alpn, bad, agent, false)
		try("another node, by "+alpn, agents, alpn, friend, agent, true)
		try("asked by an agent, by "+alpn, theirs, alpn, home, agent, false)
	}
	try("at a server, which says why", servers, transport.ProtoGRPC, bad, server, true)
	try("at a server, where nothing is said", servers, transport.ProtoGossip, bad, server, false)
	leaf, err := x509.ParseCertificate(again.Certificate())
	if err != nil {
		t.Fatal(err)
	}
	agents.SetRevokedNodes([]*pb.ShutNode{{Id: "n-2", KeySha256: transport.CertificateKeyHash(leaf)}})
	try("with its new key", agents, transport.ProtoGRPC, again, agent, true)
	try("with the old one", agents, transport.ProtoGRPC, bad, agent, false)
}
