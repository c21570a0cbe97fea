package transport_test

import (
	"strings"
	"testing"
	"time"
)

func TestOnlyValidClusterMemberSignaturesAreAccepted(t *testing.T) {
	authority := newCA(t, cluster)
	signer, reader := member(t, authority, server, "s-1"), member(t, authority, agent, "n-1")
	message := []byte("n-2 may read this")
	signature, cert, err := signer.Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	if id, err := reader.VerifySigned("tickets", message, signature, cert, server); err != nil || id.MemberID != "s-1" {
		t.Fatalf("by %v: %v", id, err)
	}
	other, otherCert, err := member(t, authority, agent, "n-3").Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	strange, strangeCert, err := member(t, newCA(t, cluster), server, "s-1").Sign("tickets", message)
	if err != nil {
		t.Fatal(err)
	}
	old, oldCert, err := memberAt(t, authority, server, "s-1", time.Now().Add(-3*time.Hour), time.Hour).Sign("tickets", message)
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
		if _, err := reader.VerifySigned(c.purpose, c.message, c.signature, c.cert, server); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
