package transport_test

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"net/url"
	"syscall"
	"testing"
	"time"

	"llmos/server/keyring"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// newCertificateWithURIs returns a certificate with arbitrary URIs that is signed with the CA's
// key, bypassing the CA's own validation.
func newCertificateWithURIs(t *testing.T, authority *keyring.CA, uris ...string) *tls.Certificate {
	t.Helper()
	keyDER, err := authority.KeyDER()
	if err != nil {
		t.Fatal(err)
	}
	signer, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		t.Fatal(err)
	}
	parent, err := x509.ParseCertificate(authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(7), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}, DNSNames: []string{"localhost"}}
	for _, text := range uris {
		u, err := url.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		template.URIs = append(template.URIs, u)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer.(*ecdsa.PrivateKey))
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

func TestListenerValidatesIdentityURIInCertificate(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	for _, c := range []struct {
		name string
		uris []string
		ok   bool
	}{
		{"this cluster", []string{"spiffe://" + testClusterID + "/server/s-2"}, true},
		{"same authority, other cluster", []string{"spiffe://c-other/server/s-2"}, false},
		{"no URI", nil, false},
		{"two URIs", []string{"spiffe://" + testClusterID + "/server/s-2", "spiffe://" + testClusterID + "/agent/n-2"}, false},
		{"unknown role", []string{"spiffe://" + testClusterID + "/root/s-2"}, false},
	} {
		cert := newCertificateWithURIs(t, authority, c.uris...)
		for _, alpn := range memberProtocols {
			cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpn}, Certificates: []tls.Certificate{*cert}}
			if _, err := dialTLSAndReadGreeting(p.Addr().String(), cfg); (err == nil) != c.ok {
				t.Errorf("%s: connecting with protocol %s returned %v, want accepted = %v", c.name, alpn, err, c.ok)
			}
		}
	}
}

// TestPendingHandshakesAreLimitedPerAddress fills one address's handshake limit with clients that
// send nothing. Further connections must be rejected until those clients disconnect.
func TestPendingHandshakesAreLimitedPerAddress(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	creds := newMemberCredentials(t, authority, serverRole, "s-2")
	var idle []net.Conn
	open := func() {
		c, err := net.Dial("tcp", p.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		idle = append(idle, c)
	}
	for range transport.MaxHandshakesPerAddress - 1 {
		open()
	}
	if got, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, creds, serverRole); err != nil || got != transport.ProtoRaft {
		t.Fatalf("dialing with one handshake slot left returned %q, %v, want the Raft listener's response", got, err)
	}
	open()
	if _, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, creds, serverRole); err == nil {
		t.Fatal("dialing over the per-address handshake limit succeeded, want an error")
	}
	for _, c := range idle {
		c.Close()
	}
	wait.For(t, "the port to accept clients again", func() bool {
		_, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, creds, serverRole)
		return err == nil
	})
}

func TestAnonymousClientsHaveConnectionAndByteLimits(t *testing.T) {
	authority := newCA(t, testClusterID)
	p := serveAllProtocols(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	addr := p.Addr().String()
	cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{transport.ProtoGRPC}}
	open := make([]*tls.Conn, 0, transport.MaxAnonymousConns)
	for range transport.MaxAnonymousConns {
		c, err := tls.Dial("tcp", addr, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := readGreeting(c); err != nil {
			t.Fatal(err)
		}
		open = append(open, c)
	}
	if _, err := dialTLSAndReadGreeting(addr, cfg); err == nil {
		t.Error("an anonymous connection over the limit succeeded, want an error")
	}
	if _, err := dialAndReadGreeting(addr, transport.ProtoGRPC, newMemberCredentials(t, authority, agentRole, "n-1"), serverRole); err != nil {
		t.Errorf("a member's connection failed while the anonymous limit was reached: %v", err)
	}
	// The echo server reads until the byte limit is reached, and then the connection closes.
	c := open[0]
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	go func() {
		block := make([]byte, 16<<10)
		for range 2 * transport.MaxAnonymousBytes / len(block) {
			if _, err := c.Write(block); err != nil {
				return
			}
		}
	}()
	read := 0
	buf := make([]byte, 32<<10)
	for {
		n, err := c.Read(buf)
		read += n
		if err != nil {
			break
		}
	}
	if read > transport.MaxAnonymousBytes {
		t.Errorf("the port read %d bytes from an anonymous client, want at most %d", read, transport.MaxAnonymousBytes)
	}
	wait.For(t, "the port to accept an anonymous client again", func() bool {
		_, err := dialTLSAndReadGreeting(addr, cfg)
		return err == nil
	})
}

func TestServeContinuesAfterAcceptErrors(t *testing.T) {
	authority := newCA(t, testClusterID)
	p, err := transport.Listen("127.0.0.1:0", newMemberCredentials(t, authority, serverRole, "s-1"), newDiscardLogger())
	if err != nil {
		t.Fatal(err)
	}
	p.FailAccepts(4, &net.OpError{Op: "accept", Net: "tcp", Err: syscall.EMFILE})
	served := make(chan error, 1)
	go func() { served <- p.Serve() }()
	go serveEcho(p.Listener(transport.ProtoRaft), "here")
	if got, err := dialAndReadGreeting(p.Addr().String(), transport.ProtoRaft, newMemberCredentials(t, authority, serverRole, "s-2"), serverRole); err != nil || got != "here" {
		t.Errorf("dialing after accept errors returned %q, %v, want \"here\"", got, err)
	}
	p.Close()
	if err := <-served; err != nil {
		t.Errorf("Port.Serve() failed: %v", err)
	}
}
