package api

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig/sso"
	"llmos/transport"
)

// TestLoginReportsUnreachableOIDCProvider checks that a login fails immediately if the server
// cannot reach the identity provider. The error names the server, and nothing is written to the
// Raft log.
func TestLoginReportsUnreachableOIDCProvider(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	p, err := sso.Start()
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	policy := &pb.AccessPolicy{Provider: &pb.IdentityProvider{Issuer: p.URL, ClientId: sso.ClientID},
		Grants: []*pb.AccessGrant{{To: []string{"group:vision"}, Role: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: "/"}}}
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Policy{Policy: policy}}))
	cluster := pb.NewLoginServiceClient(r.dialAs(server, roleNone, ""))
	where, err := cluster.GetProvider(testContext(t), &pb.GetProviderRequest{})
	if err != nil || where.Issuer != p.URL {
		t.Fatalf("GetProvider() = %v, %v; want the issuer %s", where, err, p.URL)
	}
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		t.Fatal(err)
	}
	token, err := p.Token(sso.Behavior{Claims: map[string]any{"groups": []string{"vision"}}})
	if err != nil {
		t.Fatal(err)
	}
	resp, err := cluster.Login(testContext(t), &pb.LoginRequest{IdToken: token, CsrDer: csr})
	if err != nil || resp.Name != "carol" || len(resp.Roles) != 1 {
		t.Fatalf("Login() = %v, %v; want carol with 1 role", resp, err)
	}
	if _, err := cluster.Login(testContext(t), &pb.LoginRequest{IdToken: token, CsrDer: []byte("junk")}); err == nil || !strings.Contains(err.Error(), "invalid certificate signing request") {
		t.Errorf("Login() with an invalid CSR returned %v, want \"invalid certificate signing request\"", err)
	}
	p.Close()
	index := server.LocalState().Index()
	want := "server s-000000000001 cannot verify your login with the identity provider: cannot reach the identity provider at " + p.URL
	if _, err := cluster.Login(testContext(t), &pb.LoginRequest{IdToken: token, CsrDer: csr}); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Login() returned %v, want an error that contains %q", err, want)
	}
	if now := server.LocalState().Index(); now != index {
		t.Errorf("the state index after a rejected login is %d, want it to stay %d", now, index)
	}
}
