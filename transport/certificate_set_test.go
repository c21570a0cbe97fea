package transport_test

import (
	"crypto/tls"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/server/keyring"
	"llmos/transport"
)

// newCAAndSuccessor returns a cluster's CA and the successor that replaces it in a rotation.
func newCAAndSuccessor(t *testing.T) (old, next *keyring.CA) {
	t.Helper()
	old = newCA(t, testClusterID)
	next, err := keyring.NewSuccessorCA(old, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return old, next
}

// addCertificateFrom adds a certificate from the CA a to a member's existing credentials.
func addCertificateFrom(t *testing.T, c *transport.Credentials, a *keyring.CA) *transport.Credentials {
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
	old, next := newCAAndSuccessor(t)
	makers := map[string]func(role string) *transport.Credentials{
		"old": func(id string) *transport.Credentials { return newMemberCredentials(t, old, serverRole, id) },
		"both": func(id string) *transport.Credentials {
			return addCertificateFrom(t, newMemberCredentials(t, old, serverRole, id), next)
		},
		"new": func(id string) *transport.Credentials { return newMemberCredentials(t, next, serverRole, id) },
	}
	for listens, l := range makers {
		port := serveAllProtocols(t, l("s-1"))
		for dials, d := range makers {
			creds := d("s-2")
			_, err := dialAndReadGreeting(port.Addr().String(), transport.ProtoRaft, creds, serverRole)
			if want := listens == dials || listens == "both" || dials == "both"; (err == nil) != want {
				t.Errorf("a member with the %s CA dialing one with the %s CA got error %v, want connected = %v", dials, listens, err, want)
			}
			if behind := listens != dials && err == nil; creds.HasOutdatedCAs() != behind {
				t.Errorf("a member with the %s CA dialing one with the %s CA has HasOutdatedCAs() = %v, want %v", dials, listens, creds.HasOutdatedCAs(), behind)
			}
		}
	}
}

func TestClientsThatNameNoCAGetCertificateFromOldCA(t *testing.T) {
	old, next := newCAAndSuccessor(t)
	port := serveAllProtocols(t, addCertificateFrom(t, newMemberCredentials(t, old, serverRole, "s-1"), next))
	cert := transport.CertificateOf(newMemberCredentials(t, old, serverRole, "s-2"))
	_, err := dialTLSAndReadGreeting(port.Addr().String(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{transport.ProtoRaft},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil },
		VerifyConnection:     func(s tls.ConnectionState) error { return s.PeerCertificates[0].CheckSignatureFrom(old.Certificate()) }})
	if err != nil {
		t.Error(err)
	}
}

// TestCARemovedDuringHandshakeOnlyClosesConnection removes a CA after the server has offered it. A
// TLS alert would keep the client from trying again with its other certificate.
func TestCARemovedDuringHandshakeOnlyClosesConnection(t *testing.T) {
	old, next := newCAAndSuccessor(t)
	server := addCertificateFrom(t, newMemberCredentials(t, old, serverRole, "s-1"), next)
	addr := serveAllProtocols(t, server).Addr().String()
	cert := transport.CertificateOf(newMemberCredentials(t, old, agentRole, "n-1"))
	pin := transport.ComputeCAPin(next.Certificate())
	cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{transport.ProtoGRPC}}
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		server.PruneCAs([][]byte{pin[:]})
		return cert, nil
	}
	if got, err := dialTLSAndReadGreeting(addr, cfg); !errors.Is(err, io.EOF) {
		t.Errorf("the connection during the removal returned %q, %v, want EOF", got, err)
	}
	if got, err := dialTLSAndReadGreeting(addr, cfg); err == nil || !strings.Contains(err.Error(), "bad certificate") {
		t.Errorf("the connection after the removal returned %q, %v, want a \"bad certificate\" alert", got, err)
	}
}

// TestOldCAIsDroppedOnlyWhenRenewalCarriesOnlyNewCA checks that a renewal that omits the old CA
// removes that CA, and that a renewal by only the old CA keeps both.
func TestOldCAIsDroppedOnlyWhenRenewalCarriesOnlyNewCA(t *testing.T) {
	old, next := newCAAndSuccessor(t)
	creds := addCertificateFrom(t, newMemberCredentials(t, old, agentRole, "n-1"), next)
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
		t.Errorf("ReplaceCertificates() from the old CA left %d trusted CAs with error %v, want 2", len(creds.TrustedCAs()), err)
	}
	if err := creds.ReplaceCertificates(renewed(next)); err != nil || len(creds.TrustedCAs()) != 1 || !creds.CA().Equal(next.Certificate()) {
		t.Errorf("ReplaceCertificates() from the new CA left %d trusted CAs with error %v, want only the new CA", len(creds.TrustedCAs()), err)
	}
}

// TestCredentialsStayLoadableAfterInterruptedSave simulates a crash after each file that Save
// replaces when the old CA is dropped.
func TestCredentialsStayLoadableAfterInterruptedSave(t *testing.T) {
	old, next := newCAAndSuccessor(t)
	creds := addCertificateFrom(t, newMemberCredentials(t, old, agentRole, "n-1"), next)
	before, after := t.TempDir(), t.TempDir()
	if err := creds.Save(before); err != nil {
		t.Fatal(err)
	}
	if both, err := transport.LoadCredentials(before); err != nil || len(both.TrustedCAs()) != 2 {
		t.Fatalf("LoadCredentials() returned error %v, want credentials with both saved CAs", err)
	}
	pin := transport.ComputeCAPin(next.Certificate())
	if !creds.PruneCAs([][]byte{pin[:]}) {
		t.Fatal("PruneCAs() = false, want the old CA removed")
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
			t.Errorf("LoadCredentials() after a crash following the write of %s returned %v, want credentials that trust the new CA", name, err)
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
		t.Errorf("the credentials directory contains %q (error %v), want \"ca.crt node.crt node.key\"", got, err)
	}
}
