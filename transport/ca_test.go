package transport_test

import (
	"crypto"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
)

const (
	testClusterID = "c-0123456789ab"
	serverRole    = pb.MemberRole_MEMBER_ROLE_SERVER
	agentRole     = pb.MemberRole_MEMBER_ROLE_AGENT
	userRole      = pb.MemberRole_MEMBER_ROLE_USER
	anyRole       = pb.MemberRole_MEMBER_ROLE_UNSPECIFIED
)

// testTimeout limits every wait in these tests for something that should happen immediately.
const testTimeout = time.Minute

func newDiscardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

func newCA(t testing.TB, clusterID string) *keyring.CA {
	t.Helper()
	authority, err := keyring.NewCA(clusterID, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return authority
}

func issueCertificate(t testing.TB, a *keyring.CA, key crypto.Signer, role pb.MemberRole, member string, from time.Time, life time.Duration) []byte {
	t.Helper()
	csr, err := transport.NewCSR(key)
	if err != nil {
		t.Fatal(err)
	}
	id := transport.Identity{ClusterID: a.ClusterID(), Role: role, MemberID: member}
	der, err := a.IssueCertificate(csr, id, []string{"127.0.0.1"}, life, from)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// newMemberCredentials returns credentials for a cluster member that are valid for an hour.
func newMemberCredentials(t testing.TB, a *keyring.CA, role pb.MemberRole, id string) *transport.Credentials {
	t.Helper()
	return newMemberCredentialsAt(t, a, role, id, time.Now(), time.Hour)
}

func newMemberCredentialsAt(t testing.TB, a *keyring.CA, role pb.MemberRole, id string, from time.Time, life time.Duration) *transport.Credentials {
	t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	creds, err := transport.NewCredentials(issueCertificate(t, a, key, role, id, from, life), key, a.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

// openPort serves a Port on loopback until the test ends.
func openPort(t testing.TB, creds *transport.Credentials) *transport.Port {
	t.Helper()
	p, err := transport.Listen("127.0.0.1:0", creds, newDiscardLogger())
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- p.Serve() }()
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Errorf("Port.Close() failed: %v", err)
		}
		if err := <-served; err != nil {
			t.Errorf("Port.Serve() failed: %v", err)
		}
	})
	return p
}

// serveEcho replies on each of the listener's connections with name and the data that it reads.
func serveEcho(l net.Listener, name string) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			defer c.Close()
			if _, err := io.WriteString(c, name+"\n"); err == nil {
				_, _ = io.Copy(c, c)
			}
		}()
	}
}
