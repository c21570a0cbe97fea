package transport_test

import (
	"strings"
	"testing"
	"time"
)

func TestOnlyValidClusterMemberSignaturesAreAccepted(t *testing.T) {
	authority := newCA(t, testClusterID)
	signer, reader := newMemberCredentials(t, authority, serverRole, "s-1"), newMemberCredentials(t, authority, agentRole, "n-1")
	message := []byte("n-2 may read this")
	signature, cert, err := signer.Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	if id, err := reader.VerifySigned("tickets", message, signature, cert, serverRole); err != nil || id.MemberID != "s-1" {
		t.Fatalf("VerifySigned() = %v, %v, want signer s-1", id, err)
	}
	other, otherCert, err := newMemberCredentials(t, authority, agentRole, "n-3").Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	strange, strangeCert, err := newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1").Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	old, oldCert, err := newMemberCredentialsAt(t, authority, serverRole, "s-1", time.Now().Add(-3*time.Hour), time.Hour).Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, purpose   string
		message         []byte
		signature, cert []byte
		want            string
	}{
		{"for something else", "orders", message, signature, cert, "invalid signature"},
		{"another message", "tickets", []byte("n-3 may read this"), signature, cert, "invalid signature"},
		{"by an agent", "tickets", message, other, otherCert, "unexpected signer agent n-3"},
		{"by another authority's server", "tickets", message, strange, strangeCert, "certificate signed by unknown authority"},
		{"by a certificate that has ended", "tickets", message, old, oldCert, "expired"},
		{"by no certificate", "tickets", message, signature, nil, "cannot parse the signer's certificate"},
	} {
		if _, err := reader.VerifySigned(c.purpose, c.message, c.signature, c.cert, serverRole); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: VerifySigned() returned %v, want an error that contains %q", c.name, err, c.want)
		}
	}
}
