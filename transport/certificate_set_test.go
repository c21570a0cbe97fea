package transport_test

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/server/keyring"
	"llmos/transport"
)

// replaced returns a cluster's CA and the successor that replaces it in a rotation.
func replaced(t *testing.T) (old, next *keyring.CA) {
	t.Helper()
	old = newCA(t, cluster)
	next, err := keyring.NewSuccessorCA(old, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return old, next
}

// also adds a certificate from the CA a to a member's existing credentials.
func also(t *testing.T, c *transport.Credentials, a *keyring.CA) *transport.Credentials {
	t.Helper()
	csr, err := c.CSR()
	if err != nil {
		t.Fatal(err)
	}
	der, err := a.IssueCertificate(csr, c.Identity(), nil, time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if err := c.ReplaceCertificates(slices.Concat(c.CertificatesDER(), der, a.CertificateDER())); err != nil {
		t.Fatal(err)
	}
	return c
}

// TestMembersConnectIfAnyCAIsShared connects members that have the old CA, the new CA or both. Two
// members must connect exactly if they have a CA in common.
func TestMembersConnectIfAnyCAIsShared(t *testing.T) {
	old, next := replaced(t)
	makers := map[string]func(role string) *transport.Credentials{
		"old":  func(id string) *transport.Credentials { return member(t, old, server, id) },
		"both": func(id string) *transport.Credentials { return also(t, member(t, old, server, id), next) },
		"new":  func(id string) *transport.Credentials { return member(t, next, server, id) },
	}
	for listens, l := range makers {
		port := serveAll(t, l("s-1"))
		for dials, d := range makers {
			creds := d("s-2")
			_, err := visit(port.Addr().String(), transport.ProtoRaft, creds, server)
			if want := listens == dials || listens == "both" || dials == "both"; (err == nil) != want {
				t.Errorf("%s dials %s: %v", dials, listens, err)
			}
			if behind := listens != dials && err == nil; creds.HasOutdatedCAs() != behind {
				t.Errorf("%s dials %s: behind is %v", dials, listens, creds.HasOutdatedCAs())
			}
		}
	}
}

// TestOlderClientsGetCertificateFromOldCA covers older releases, which do not state which CAs they
// trust.
func TestOlderClientsGetCertificateFromOldCA(t *testing.T) {
	old, next := replaced(t)
	port := serveAll(t, also(t, member(t, old, server, "s-1"), next))
	cert := transport.CertificateOf(member(t, old, server, "s-2"))
	_, err := helloTLS(port.Addr().String(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{transport.ProtoRaft},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil },
		VerifyConnection:     func(s tls.ConnectionState) error { return s.PeerCertificates[0].CheckSignatureFrom(old.Certificate()) }})
	if err != nil {
		t.Error(err)
	}
}

// TestOldCAIsDroppedOnlyWhenRenewalCarriesOnlyNewCA checks that a renewal that omits the old CA removes that CA, and
// that a renewal by only the old CA keeps both.
func TestOldCAIsDroppedOnlyWhenRenewalCarriesOnlyNewCA(t *testing.T) {
	old, next := replaced(t)
	creds := also(t, member(t, old, agent, "n-1"), next)
	renewed := func(a *keyring.CA) []byte {
		csr, err := creds.CSR()
		if err != nil {
			t.Fatal(err)
		}
		der, err := a.IssueCertificate(csr, creds.Identity(), nil, time.Hour, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		return der
	}
	if err := creds.ReplaceCertificates(renewed(old)); err != nil || len(creds.TrustedCAs()) != 2 {
		t.Errorf("after a renewal by the old one: %d, %v", len(creds.TrustedCAs()), err)
	}
	if err := creds.ReplaceCertificates(renewed(next)); err != nil || len(creds.TrustedCAs()) != 1 || !creds.CA().Equal(next.Certificate()) {
		t.Errorf("after a renewal by the new one: %d, %v", len(creds.TrustedCAs()), err)
	}
}

// TestCredentialsStayLoadableAfterInterruptedSave simulates a crash after each file that Save replaces
// when the old CA is dropped.
func TestCredentialsStayLoadableAfterInterruptedSave(t *testing.T) {
	old, next := replaced(t)
	creds := also(t, member(t, old, agent, "n-1"), next)
	before, after := t.TempDir(), t.TempDir()
	if err := creds.Save(before); err != nil {
		t.Fatal(err)
	}
	if both, err := transport.LoadCredentials(before); err != nil || len(both.TrustedCAs()) != 2 {
		t.Fatalf("two authorities were saved, and read: %v", err)
	}
	pin := transport.ComputeCAPin(next.Certificate())
	if !creds.PruneCAs([][]byte{pin[:]}) {
		t.Fatal("the old authority is kept")
	}
	if err := creds.Save(after); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{transport.CAFile, transport.CertificateFile} {
		content, err := os.ReadFile(filepath.Join(after, name))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(before, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := transport.LoadCredentials(before)
		if err != nil || !got.TrustsCA(pin[:]) {
			t.Errorf("cut off after %s: %v", name, err)
		}
	}
	if err := creds.Save(before); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(before)
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if got := strings.Join(names, " "); err != nil || got != "ca.crt node.crt node.key" {
		t.Errorf("the folder has %s, %v", got, err)
	}
}
