package keyring_test

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
)

const testClusterID = "c-0123456789ab"

var (
	testTime     = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	nodeIdentity = transport.Identity{ClusterID: testClusterID, Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: "n-1"}
)

func newCA(t *testing.T) *keyring.CA {
	t.Helper()
	c, err := keyring.NewCA(testClusterID, testTime)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func newKey(t *testing.T) crypto.Signer {
	t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func newCSR(t *testing.T, key crypto.Signer, template x509.CertificateRequest) []byte {
	t.Helper()
	der, err := x509.CreateCertificateRequest(rand.Reader, &template, key)
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func parseCertificate(t *testing.T, der []byte) *x509.Certificate {
	t.Helper()
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

// TestIssueCertificateIgnoresNamesAndUsagesInCSR checks that a signing request cannot add names,
// extensions or CA status to its certificate.
func TestIssueCertificateIgnoresNamesAndUsagesInCSR(t *testing.T) {
	c := newCA(t)
	greedy := x509.CertificateRequest{
		Subject:        pkix.Name{CommonName: "s-1", Organization: []string{"root"}},
		DNSNames:       []string{"leader.example"},
		EmailAddresses: []string{"root@example.org"},
		IPAddresses:    []net.IP{net.IPv4(10, 0, 0, 1)},
		URIs:           []*url.URL{{Scheme: "spiffe", Host: testClusterID, Path: "/server/s-1"}},
		ExtraExtensions: []pkix.Extension{{Id: []int{2, 5, 29, 19}, Critical: true, // basicConstraints CA:TRUE
			Value: []byte{0x30, 0x03, 0x01, 0x01, 0xff}}},
	}
	key := newKey(t)
	der, err := c.IssueCertificate(newCSR(t, key, greedy), nodeIdentity, []string{"10.1.2.3", "node.example", "fe80::1"}, 24*time.Hour, testTime)
	if err != nil {
		t.Fatal(err)
	}
	cert := parseCertificate(t, der)
	if len(cert.URIs) != 1 || cert.URIs[0].String() != "spiffe://"+testClusterID+"/agent/n-1" {
		t.Errorf("certificate URIs = %v, want only the SPIFFE ID of agent n-1", cert.URIs)
	}
	if len(cert.DNSNames) != 1 || cert.DNSNames[0] != "node.example" || len(cert.IPAddresses) != 2 || len(cert.EmailAddresses) != 0 {
		t.Errorf("the certificate has DNS names %v, IP addresses %v and email addresses %v, want only node.example and 2 IP addresses", cert.DNSNames, cert.IPAddresses, cert.EmailAddresses)
	}
	if cert.IsCA || cert.KeyUsage != x509.KeyUsageDigitalSignature || cert.Subject.CommonName != "n-1" || cert.Subject.Organization[0] != testClusterID {
		t.Errorf("the certificate has IsCA = %v, key usage %v and subject %v, want a non-CA signing certificate for n-1 of this cluster", cert.IsCA, cert.KeyUsage, cert.Subject)
	}
	if !cert.NotBefore.Before(testTime) || !cert.NotAfter.Equal(testTime.Add(24*time.Hour)) {
		t.Errorf("the certificate is valid from %s to %s, want from before %s until 24 hours later", cert.NotBefore, cert.NotAfter, testTime)
	}
	if _, err := transport.NewCredentials(der, key, c.CertificateDER()); err != nil {
		t.Error(err)
	}
}

func TestCertificateKeyUsageDependsOnRole(t *testing.T) {
	c := newCA(t)
	roots := x509.NewCertPool()
	roots.AddCert(parseCertificate(t, c.CertificateDER()))
	for role, serves := range map[pb.MemberRole]bool{
		pb.MemberRole_MEMBER_ROLE_SERVER: true, pb.MemberRole_MEMBER_ROLE_AGENT: true, pb.MemberRole_MEMBER_ROLE_USER: false,
	} {
		id := transport.Identity{ClusterID: testClusterID, Role: role, MemberID: "m-1"}
		der, err := c.IssueCertificate(newCSR(t, newKey(t), x509.CertificateRequest{}), id, nil, time.Hour, testTime)
		if err != nil {
			t.Fatal(err)
		}
		verify := func(usage x509.ExtKeyUsage) error {
			_, err := parseCertificate(t, der).Verify(x509.VerifyOptions{Roots: roots, CurrentTime: testTime, KeyUsages: []x509.ExtKeyUsage{usage}})
			return err
		}
		if err := verify(x509.ExtKeyUsageClientAuth); err != nil {
			t.Errorf("Verify() of a %v certificate for client authentication failed: %v", role, err)
		}
		if err := verify(x509.ExtKeyUsageServerAuth); (err == nil) != serves {
			t.Errorf("Verify() of a %v certificate for server authentication = %v, want valid = %v", role, err, serves)
		}
		if got, err := transport.ParseIdentity(parseCertificate(t, der)); err != nil || got != id {
			t.Errorf("ParseIdentity() = %v, %v, want %v", got, err, id)
		}
	}
}

func TestIssueCertificateRejectsInvalidRequests(t *testing.T) {
	c := newCA(t)
	good := newCSR(t, newKey(t), x509.CertificateRequest{})
	broken := append([]byte(nil), good...)
	broken[len(broken)-1] ^= 1
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	_, edKey, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	p384, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		name      string
		csr       []byte
		id        transport.Identity
		hosts     []string
		ttl       time.Duration
		wantError string
	}{
		{"garbage", []byte("garbage"), nodeIdentity, nil, time.Hour, "parse the certificate request"},
		{"huge", make([]byte, 17<<10), nodeIdentity, nil, time.Hour, "the limit is 16384"},
		{"broken signature", broken, nodeIdentity, nil, time.Hour, "invalid signature"},
		{"RSA", newCSR(t, rsaKey, x509.CertificateRequest{}), nodeIdentity, nil, time.Hour, "must use an ECDSA P-256 key"},
		{"Ed25519", newCSR(t, edKey, x509.CertificateRequest{}), nodeIdentity, nil, time.Hour, "must use an ECDSA P-256 key"},
		{"P-384", newCSR(t, p384, x509.CertificateRequest{}), nodeIdentity, nil, time.Hour, "must use an ECDSA P-256 key"},
		{"other cluster", good, transport.Identity{ClusterID: "c-2", Role: nodeIdentity.Role, MemberID: "n-1"}, nil, time.Hour, "does not belong to cluster"},
		{"no role", good, transport.Identity{ClusterID: testClusterID, MemberID: "n-1"}, nil, time.Hour, "must be server, agent or user"},
		{"path in ID", good, transport.Identity{ClusterID: testClusterID, Role: nodeIdentity.Role, MemberID: "../s-1"}, nil, time.Hour, "character"},
		{"no life", good, nodeIdentity, nil, 0, "must be greater than 0"},
		{"bad host", good, nodeIdentity, []string{"a b"}, time.Hour, "not a valid IP address or hostname"},
		{"wildcard", good, nodeIdentity, []string{"*.example"}, time.Hour, "not a valid IP address or hostname"},
		{"empty host", good, nodeIdentity, []string{""}, time.Hour, "not a valid IP address or hostname"},
		{"many hosts", good, nodeIdentity, make([]string, 33), time.Hour, "the limit is 32"},
	} {
		_, err := c.IssueCertificate(tc.csr, tc.id, tc.hosts, tc.ttl, testTime)
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID || !strings.Contains(err.Error(), tc.wantError) {
			t.Errorf("%s: IssueCertificate() returned %v, want an INVALID error that contains %q", tc.name, err, tc.wantError)
		}
	}
}

func TestCertificateExpiresNoLaterThanCA(t *testing.T) {
	c := newCA(t)
	late := parseCertificate(t, c.CertificateDER()).NotAfter.Add(-time.Hour)
	der, err := c.IssueCertificate(newCSR(t, newKey(t), x509.CertificateRequest{}), nodeIdentity, nil, 24*time.Hour, late)
	if err != nil {
		t.Fatal(err)
	}
	if end := parseCertificate(t, der).NotAfter; end.After(parseCertificate(t, c.CertificateDER()).NotAfter) {
		t.Errorf("the certificate expires at %s, want no later than its CA", end)
	}
}

func TestStoredCAIsLoadedOnlyIfValid(t *testing.T) {
	c := newCA(t)
	keyDER, err := c.KeyDER()
	if err != nil {
		t.Fatal(err)
	}
	again, err := keyring.ParseCA(keyDER, c.CertificateDER())
	if err != nil || again.ClusterID() != testClusterID {
		t.Fatalf("ParseCA() returned error %v, want the CA of cluster %s", err, testClusterID)
	}
	key := newKey(t)
	der, err := again.IssueCertificate(newCSR(t, key, x509.CertificateRequest{}), nodeIdentity, nil, time.Hour, testTime)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := transport.NewCredentials(der, key, c.CertificateDER()); err != nil {
		t.Errorf("NewCredentials() with a certificate from the reloaded CA failed: %v", err)
	}
	other := newCA(t)
	for name, load := range map[string]func() (*keyring.CA, error){
		"other certificate": func() (*keyring.CA, error) { return keyring.ParseCA(keyDER, other.CertificateDER()) },
		"no key":            func() (*keyring.CA, error) { return keyring.ParseCA(nil, c.CertificateDER()) },
		"no certificate":    func() (*keyring.CA, error) { return keyring.ParseCA(keyDER, nil) },
		"a node's certificate": func() (*keyring.CA, error) {
			nodeKey, err := x509.MarshalPKCS8PrivateKey(key)
			if err != nil {
				t.Fatal(err)
			}
			return keyring.ParseCA(nodeKey, der)
		},
	} {
		if _, err := load(); err == nil {
			t.Errorf("%s: ParseCA() succeeded, want an error", name)
		}
	}
	if _, err := keyring.NewCA("Not An ID", testTime); err == nil {
		t.Error("NewCA() with an invalid cluster ID succeeded, want an error")
	}
}

func TestNewJoinTokenStoresHashAndValidatesInput(t *testing.T) {
	c := newCA(t)
	token, record, err := c.NewJoinToken(pb.MemberRole_MEMBER_ROLE_AGENT, 0, testTime)
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(token.Secret)
	if token.ClusterID != testClusterID || token.ID != record.Id || !bytes.Equal(sum[:], record.SecretSha256) ||
		token.CAPin != transport.ComputeCAPin(parseCertificate(t, c.CertificateDER())) {
		t.Errorf("NewJoinToken() returned token %v and record %v, want the same ID, the secret's hash, this cluster and its CA pin", token.ID, record)
	}
	if record.Role != pb.MemberRole_MEMBER_ROLE_AGENT || record.CreatedMs != testTime.UnixMilli() || record.ExpiresMs != testTime.Add(time.Hour).UnixMilli() {
		t.Errorf("NewJoinToken() returned record %v, want an agent token that is created now and expires in an hour", record)
	}
	if _, err := transport.ParseToken(token.String()); err != nil {
		t.Error(err)
	}
	if _, _, err := c.NewJoinToken(pb.MemberRole_MEMBER_ROLE_UNSPECIFIED, time.Hour, testTime); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
		t.Errorf("NewJoinToken() without a role returned %v, want an INVALID error", err)
	}
	for _, ttl := range []time.Duration{-time.Second, 31 * 24 * time.Hour} {
		if _, _, err := c.NewJoinToken(pb.MemberRole_MEMBER_ROLE_AGENT, ttl, testTime); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
			t.Errorf("NewJoinToken() with lifetime %s returned %v, want an INVALID error", ttl, err)
		}
	}
}
