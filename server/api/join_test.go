package api

import (
	"bytes"
	"crypto/x509"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

// TestClusterJoinAcceptsOnlyValidTokens creates join tokens through the API and uses them to join through
// a follower. It then tries each kind of join that the server must reject.
func TestClusterJoinAcceptsOnlyValidTokens(t *testing.T) {
	r := newFakeCluster(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane"))
	token := func(role pb.MemberRole) transport.Token {
		t.Helper()
		made, err := api.CreateJoinToken(testContext(t), tokenRequest(role))
		if err != nil {
			t.Fatal(err)
		}
		if ttl := time.Until(time.UnixMilli(made.ExpiresMs)); ttl < 50*time.Minute || ttl > 70*time.Minute {
			t.Errorf("a join token with the default TTL is valid for %v, want about 1h", ttl)
		}
		tok, err := transport.ParseToken(made.Token)
		if err != nil {
			t.Fatal(err)
		}
		return tok
	}
	join := func(tok transport.Token, role pb.MemberRole, id string) (*transport.JoinResult, error) {
		return transport.Join(testContext(t), transport.JoinRequest{
			Addrs: []string{follower.addr}, Token: tok, Role: role, MemberID: id, Hosts: []string{"127.0.0.1"}})
	}
	agentToken := token(roleAgent)
	first, err := join(agentToken, roleAgent, "n-000000000001")
	if err != nil {
		t.Fatal(err)
	}
	if id := first.Credentials.Identity(); id.Role != roleAgent || id.MemberID != "n-000000000001" || len(first.CAKeyDER) > 0 {
		t.Errorf("the agent joined as %v with %d bytes of the CA key, want agent n-000000000001 without the key", id, len(first.CAKeyDER))
	}
	again, err := join(agentToken, roleAgent, "n-000000000001")
	if err != nil || again == nil {
		t.Errorf("repeating the agent's join with the same token returned %v, want credentials", err)
	}
	for _, unreachable := range []time.Duration{2 * joinRetryWindow, -2 * joinRetryWindow} { // The negative offset simulates a token that was used while the clock was ahead.
		r.setClockOffset(unreachable)
		if _, err := join(agentToken, roleAgent, "n-000000000001"); err == nil {
			t.Errorf("the agent joined again with its used token %s later, want an error", unreachable)
		}
	}
	r.setClockOffset(0)
	if j, err := join(token(roleServer), roleServer, "s-000000000003"); err != nil || len(j.CAKeyDER) == 0 || len(j.TaskSecret) == 0 {
		t.Errorf("joining as a server returned the error %v, want a response with the CA key and the task secret", err)
	}
	if _, err := join(token(roleUser), roleUser, "u-joe"); err != nil {
		t.Errorf("joining as a user returned %v, want success", err)
	}
	forged := token(roleAgent)
	forged.Secret = bytes.Repeat([]byte{7}, len(forged.Secret))
	r.registerNode("n-000000000007", "alive", "127.0.0.1:1", 0)
	denied := pb.ErrorKind_ERROR_KIND_DENIED
	for _, c := range []struct {
		name string
		tok  transport.Token
		role pb.MemberRole
		id   string
		want pb.ErrorKind
	}{
		{"a token used twice", agentToken, roleAgent, "n-000000000002", denied},
		{"a forged secret", forged, roleAgent, "n-000000000002", denied},
		{"another role", token(roleAgent), roleServer, "s-000000000009", denied},
		{"another kind of ID", token(roleUser), roleUser, "s-000000000009", kindInvalid},
		{"a live node's ID", token(roleAgent), roleAgent, "n-000000000007", pb.ErrorKind_ERROR_KIND_CONFLICT},
		{"a present server's ID", token(roleServer), roleServer, "s-000000000001", pb.ErrorKind_ERROR_KIND_CONFLICT},
	} {
		_, err := join(c.tok, c.role, c.id)
		checkErrorKind(t, c.name, err, c.want)
	}
}

func TestJoinTokenRequestsAreValidatedAndJoinsAreRateLimited(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	api := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "jane"))
	_, err := api.CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{Role: roleAgent, TtlMs: -1})
	checkErrorKind(t, "a negative token TTL", err, kindInvalid)
	_, err = api.CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{})
	checkErrorKind(t, "a token without a role", err, kindInvalid)
	joins := pb.NewJoinServiceClient(r.dialAs(server, roleNone, ""))
	cond := &pb.JoinRequest{TokenId: "t-1", Secret: []byte("secret"), Role: roleAgent, MemberId: "n-000000000001"}
	_, err = joins.Join(testContext(t), cond)
	checkErrorKind(t, "no certificate request", err, kindInvalid)
	refused := 0
	for range int(2 * auth.AddrJoinBurst) {
		if _, err := joins.Join(testContext(t), cond); fault.Kind(err) == kindLimit {
			refused++
		}
	}
	if refused == 0 {
		t.Error("no join in the burst was rejected, want a rate limit error")
	}
	if _, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{}); err != nil {
		t.Errorf("ListNodes() returned %v while joins were rate limited, want success", err)
	}
}

// TestCertificateRenewalWorksWithoutLeader checks that any server can renew a certificate, and
// that the new certificate has the caller's identity.
func TestCertificateRenewalWorksWithoutLeader(t *testing.T) {
	r := newFakeCluster(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	r.setLeader("")
	creds := r.issueCredentials(roleAgent, "n-000000000001")
	conn, err := transport.NewGRPCClient(follower.addr, creds, roleServer)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	csr, err := creds.CSR()
	if err != nil {
		t.Fatal(err)
	}
	resp, err := pb.NewJoinServiceClient(conn).Renew(testContext(t), &pb.RenewRequest{CsrDer: csr})
	if err != nil {
		t.Fatal(err)
	}
	before := creds.Identity()
	if err := creds.ReplaceCertificates(resp.CertificateDer); err != nil || creds.Identity() != before {
		t.Errorf("ReplaceCertificates() left the identity %v (error %v), want %v", creds.Identity(), err, before)
	}
	_, err = pb.NewJoinServiceClient(conn).Renew(testContext(t), &pb.RenewRequest{CsrDer: []byte("junk")})
	checkErrorKind(t, "a malformed certificate request", err, kindInvalid)
}

// TestExpiredCertificateRenewalRequiresRegisteredNodeKey checks that any server renews an expired agent
// certificate if the node is registered with the same key. The expired certificate grants no other
// access.
func TestExpiredCertificateRenewalRequiresRegisteredNodeKey(t *testing.T) {
	r := newFakeCluster(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	denied := pb.ErrorKind_ERROR_KIND_DENIED
	expired := func(id string) *transport.Credentials {
		t.Helper()
		creds := r.issueCredentials(roleAgent, id)
		csr, err := creds.CSR()
		if err != nil {
			t.Fatal(err)
		}
		der, err := r.ca.IssueCertificate(csr, creds.Identity(), nil, time.Hour, time.Now().Add(-40*24*time.Hour))
		if err == nil {
			err = creds.ReplaceCertificates(der)
		}
		if err != nil {
			t.Fatal(err)
		}
		return creds
	}
	register := func(id string, by *transport.Credentials) {
		leaf, err := x509.ParseCertificate(by.Certificate())
		if err != nil {
			t.Fatal(err)
		}
		r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{
			Id: id, Name: id, Addr: "127.0.0.1:1", CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20099, KeySha256: transport.CertificateKeyHash(leaf)}}}})
	}
	renew := func(creds *transport.Credentials) error {
		csr, err := creds.CSR()
		if err != nil {
			t.Fatal(err)
		}
		der, err := transport.RenewExpiredCertificate(testContext(t), follower.addr, creds, csr)
		if err == nil {
			err = creds.ReplaceCertificates(der)
		}
		return err
	}
	known, stranger, renamed := expired("n-000000000001"), expired("n-000000000002"), expired("n-000000000003")
	register("n-000000000001", known)
	register("n-000000000003", known)
	checkErrorKind(t, "an unregistered node", renew(stranger), denied)
	checkErrorKind(t, "a node with another key", renew(renamed), denied)
	conn, err := transport.NewGRPCClient(follower.addr, known, roleServer)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := pb.NewJoinServiceClient(conn).Renew(testContext(t), &pb.RenewRequest{}); err == nil || fault.Kind(err) == kindInvalid {
		t.Errorf("Renew() with an expired certificate returned %v, want the connection to be rejected", err)
	}
	if err := renew(known); err != nil || !known.NotAfter().After(time.Now()) {
		t.Errorf("renewal for a registered node returned %v and the expiry %s, want an expiry in the future", err, known.NotAfter())
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-000000000001", State: pb.NodeState_NODE_STATE_SILENT}}})
	r.mustApply(&pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: "n-000000000001"}}})
	checkErrorKind(t, "a node that was removed", renew(known), denied)
}

func tokenRequest(role pb.MemberRole) *pb.CreateJoinTokenRequest {
	if role == roleUser {
		return &pb.CreateJoinTokenRequest{Role: role, Person: "joe", AccessRole: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: "/"}
	}
	return &pb.CreateJoinTokenRequest{Role: role}
}
