package api

import (
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
)

const (
	agent  = pb.MemberRole_MEMBER_ROLE_AGENT
	server = pb.MemberRole_MEMBER_ROLE_SERVER
	user   = pb.MemberRole_MEMBER_ROLE_USER
)

func newCA(t *testing.T, cluster string) *keyring.CA {
	t.Helper()
	a, err := keyring.NewCA(cluster, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// issueMemberCredentials returns credentials for member n-1 that are valid for one hour, starting
// at from.
func issueMemberCredentials(t *testing.T, a *keyring.CA, role pb.MemberRole, from time.Time) *transport.Credentials {
	t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		t.Fatal(err)
	}
	der, err := a.IssueCertificate(csr, transport.Identity{ClusterID: a.ClusterID(), Role: role, MemberID: "n-1"}, nil, time.Hour, from)
	if err != nil {
		t.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, key, a.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

// TestExpiredCertRenewalRequiresAgentKeySignature checks that only an agent can renew an expired
// certificate, and only with a request that is signed with the certificate's key.
func TestExpiredCertRenewalRequiresAgentKeySignature(t *testing.T) {
	authority := newCA(t, "c-1")
	past := time.Now().Add(-40 * 24 * time.Hour)
	request := func(a *keyring.CA, role pb.MemberRole, signer *transport.Credentials) *pb.RenewLapsedRequest {
		old := issueMemberCredentials(t, a, role, past)
		if signer == nil {
			signer = old
		}
		csr, err := signer.CSR()
		if err != nil {
			t.Fatal(err)
		}
		return &pb.RenewLapsedRequest{CsrDer: csr, CertificateDer: old.Certificate()}
	}
	cond := request(authority, agent, nil)
	for name, c := range map[string]struct {
		req  *pb.RenewLapsedRequest
		want string // substring of the expected error; empty if the request is accepted
	}{
		"an agent's":               {cond, ""},
		"a person's":               {request(authority, user, nil), "only agent certificates"},
		"a server's":               {request(authority, server, nil), "only agent certificates"},
		"another cluster's":        {request(newCA(t, "c-other"), agent, nil), "did not issue"},
		"a forged authority's":     {request(newCA(t, "c-1"), agent, nil), "did not issue"},
		"with another key":         {request(authority, agent, issueMemberCredentials(t, authority, agent, past)), "not signed with the key"},
		"without a certificate":    {&pb.RenewLapsedRequest{CsrDer: cond.CsrDer}, "parse the expired certificate"},
		"without a request":        {&pb.RenewLapsedRequest{CertificateDer: cond.CertificateDer}, "invalid certificate signing request"},
		"with more than any needs": {&pb.RenewLapsedRequest{CsrDer: make([]byte, 1<<20)}, "the limit is 16384"},
	} {
		id, key, err := verifyExpiredCertRequest(authority.CertificateDER(), c.req)
		switch {
		case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)):
			t.Errorf("%s: verifying the renewal request returned %v, want an error that contains %q", name, err, c.want)
		case c.want == "" && (err != nil || id.MemberID != "n-1" || len(key) != 32):
			t.Errorf("%s: verifying the renewal request returned identity %v, key %x, error %v; want n-1 with a 32-byte key",
				name, id, key, err)
		}
	}
}
