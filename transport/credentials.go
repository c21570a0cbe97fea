package transport

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Names of the files in a credentials directory.
const (
	CertificateFile = "node.crt" // PEM
	KeyFile         = "node.key" // PEM, PKCS #8, mode 0600
	CAFile          = "ca.crt"   // PEM

	// nextCertificateFile exists only during a CA rotation. It holds a certificate issued by the
	// new CA, followed by the new CA's certificate. The other files keep the format that versions
	// with a single CA can read.
	nextCertificateFile = "later.crt"
)

// maxCredentialFileBytes limits the size of a file in a credentials directory.
const maxCredentialFileBytes = 64 << 10

// Credentials holds a process's private key, certificate and trusted CA. During a CA rotation there
// are two certificates and two CAs; see certificateSet. Certificates can be replaced while
// connections are being made, but the identity never changes. Credentials is safe for concurrent
// use.
type Credentials struct {
	identity    Identity
	certs       atomic.Pointer[certificateSet]
	replaceMu   sync.Mutex // serializes updates of certs
	casOutdated atomic.Bool
	network     Network
	// relayServers is nil unless SetRelayServers was called.
	relayServers atomic.Pointer[func() []string]
	// revoked maps the ID of each revoked node to the hash of the only key that is still accepted
	// for the node, if any. See Port.SetRevokedNodes.
	revoked atomic.Pointer[map[string][]byte]
}

// GenerateKey generates a member's private key (ECDSA P-256).
func GenerateKey() (crypto.Signer, error) {
	return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
}

// NewCredentials returns credentials after checking that the certificate matches key, was issued by
// the CA and contains an identity. It accepts an expired certificate, so that the owner can still
// renew the certificate or report a useful error. Peers reject expired certificates.
func NewCredentials(certDER []byte, key crypto.Signer, caDER []byte) (*Credentials, error) {
	ca, err := x509.ParseCertificate(caDER)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the CA certificate: %w", err)
	}
	if !ca.IsCA {
		return nil, errors.New("the CA certificate is not allowed to sign certificates")
	}
	return newCredentials(certDER, key, ca)
}

// newCredentials creates credentials from certificates in the format that ReplaceCertificates
// accepts.
func newCredentials(der []byte, key crypto.Signer, known ...*x509.Certificate) (*Credentials, error) {
	c := &Credentials{network: &hostNetwork{}}
	certs, id, err := parseCertificateBundle(der, key, known)
	if err != nil {
		return nil, err
	}
	c.identity = id
	c.certs.Store(newCertificateSet(key, certs))
	return c, nil
}

// Identity returns the identity in the certificate.
func (c *Credentials) Identity() Identity { return c.identity }

// NotBefore returns the start of the validity period of the certificate issued by the newest CA.
func (c *Credentials) NotBefore() time.Time { return c.certs.Load().newest().cert.Leaf.NotBefore }

// NotAfter returns the expiry time of the certificate issued by the newest CA.
func (c *Credentials) NotAfter() time.Time { return c.certs.Load().newest().cert.Leaf.NotAfter }

// Certificate returns the DER certificate issued by the newest CA.
func (c *Credentials) Certificate() []byte { return c.certs.Load().newest().cert.Leaf.Raw }

// CA returns the certificate of the oldest trusted CA. The caller must not modify the certificate.
func (c *Credentials) CA() *x509.Certificate { return c.certs.Load().oldest().ca }

// CSR returns a certificate signing request for the current key, for use in a renewal. The request
// has no subject because the issuer sets the identity.
func (c *Credentials) CSR() ([]byte, error) { return NewCSR(c.certs.Load().key) }

// NewCSR returns a DER certificate signing request for key, with no subject.
func NewCSR(key crypto.Signer) ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, fmt.Errorf("cannot create a certificate signing request: %w", err)
	}
	return der, nil
}

func invalidCredentialsError(path string, err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the credentials in %s: %w", path, err).
		Hint("remove the credentials directory, and join the cluster again with a new token")
}

func readPEM(path, kind string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, fmt.Errorf("read credentials: %w", err)
	}
	if info.Size() > maxCredentialFileBytes {
		return nil, invalidCredentialsError(path, fmt.Errorf("the file is %d bytes long; the limit is %d", info.Size(), maxCredentialFileBytes))
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read credentials: %w", err)
	}
	block, rest := pem.Decode(text)
	if block == nil || block.Type != kind {
		return nil, invalidCredentialsError(path, fmt.Errorf("the file contains no PEM block of type %s", kind))
	}
	if len(bytes.TrimSpace(rest)) > 0 {
		return nil, invalidCredentialsError(path, errors.New("the file contains more than one PEM block"))
	}
	return block.Bytes, nil
}
