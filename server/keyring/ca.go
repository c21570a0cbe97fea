package keyring

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"time"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// This file implements the cluster's certificate authority (CA). The CA is created at bootstrap,
// issues member certificates and generates join tokens. The issuer sets every field of a
// certificate and takes only the public key from the request.
//
// The CA keeps no list of issued certificates. Callers must authorize each request.

const (
	caLifetime = 10 * 365 * 24 * time.Hour
	// certBackdate lets a member whose clock is behind use a new certificate immediately.
	certBackdate = 10 * time.Minute
	serialBits   = 128
	maxTokenTTL  = limits.JoinTokenMS * time.Millisecond
	// DefaultTokenTTL is the default lifetime of a join token.
	DefaultTokenTTL = time.Hour
)

// CA signs certificates for one cluster. It is immutable and safe for concurrent use.
type CA struct {
	key  *ecdsa.PrivateKey
	cert *x509.Certificate
}

// NewCA creates a CA for a cluster, valid for ten years from now.
func NewCA(clusterID string, now time.Time) (*CA, error) {
	probe := transport.Identity{ClusterID: clusterID, Role: pb.MemberRole_MEMBER_ROLE_SERVER, MemberID: "ca"}
	if err := probe.Validate(); err != nil {
		return nil, fmt.Errorf("cannot create a certificate authority: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("cannot generate the CA private key: %w", err)
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{Organization: []string{clusterID}, CommonName: "llmos certificate authority " + serial.Text(16)}, // unique, because TLS peers identify trusted CAs by name
		NotBefore:             now.Add(-certBackdate),
		NotAfter:              now.Add(caLifetime),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("cannot sign the CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the CA certificate: %w", err)
	}
	return &CA{key: key, cert: cert}, nil
}

// NewSuccessorCA creates a CA to replace old. The new CA has a later NotBefore time, which members
// use to identify the newer CA.
func NewSuccessorCA(old *CA, now time.Time) (*CA, error) {
	if first := old.cert.NotBefore.Add(certBackdate + time.Second); now.Before(first) {
		now = first
	}
	return NewCA(old.ClusterID(), now)
}

// ParseCA loads a CA from the output of KeyDER and CertificateDER.
func ParseCA(keyDER, certDER []byte) (*CA, error) {
	parsed, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the CA private key: %w", err)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("the CA private key has type %T; must be ECDSA", parsed)
	}
	cert, err := x509.ParseCertificate(certDER)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the CA certificate: %w", err)
	}
	if !cert.IsCA || len(cert.Subject.Organization) != 1 {
		return nil, errors.New("the certificate is not an llmos CA certificate")
	}
	if !key.PublicKey.Equal(cert.PublicKey) {
		return nil, errors.New("the CA private key does not match the CA certificate")
	}
	return &CA{key: key, cert: cert}, nil
}

// KeyDER returns the CA's private key in PKCS #8 form. The key is the cluster's most sensitive
// secret.
func (c *CA) KeyDER() ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(c.key)
	if err != nil {
		return nil, fmt.Errorf("cannot encode the CA private key: %w", err)
	}
	return der, nil
}

// CertificateDER returns the CA certificate in DER form.
func (c *CA) CertificateDER() []byte { return c.cert.Raw }

// Certificate returns the parsed CA certificate. The caller must not modify the certificate.
func (c *CA) Certificate() *x509.Certificate { return c.cert }

// ClusterID returns the ID of the cluster that the CA belongs to.
func (c *CA) ClusterID() string { return c.cert.Subject.Organization[0] }

// NewJoinToken generates a join token and the record to store in the state. The record contains
// only a hash of the secret. A ttl of 0 means DefaultTokenTTL. NewJoinToken fails if the role is
// invalid, or if ttl is negative or longer than 30 days.
func (c *CA) NewJoinToken(role pb.MemberRole, ttl time.Duration, now time.Time) (transport.Token, *pb.JoinToken, error) {
	if ttl == 0 {
		ttl = DefaultTokenTTL
	}
	if ttl < 0 || ttl > maxTokenTTL {
		return transport.Token{}, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid join token lifetime %s: must be from 0 to %s", ttl, maxTokenTTL).
			Hint("use a shorter lifetime, such as 1h")
	}
	if _, err := transport.ParseRole(transport.RoleName(role)); err != nil {
		return transport.Token{}, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot create a join token: %w", err).At("role", 0)
	}
	token, err := transport.NewToken(c.ClusterID(), c.cert)
	if err != nil {
		return transport.Token{}, nil, err
	}
	sum := sha256.Sum256(token.Secret)
	return token, &pb.JoinToken{Id: token.ID, SecretSha256: sum[:], Role: role,
		CreatedMs: now.UnixMilli(), ExpiresMs: now.Add(ttl).UnixMilli()}, nil
}

func newSerial() (*big.Int, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), serialBits-1))
	if err != nil {
		return nil, fmt.Errorf("cannot generate a certificate serial number: %w", err)
	}
	return serial.Add(serial, big.NewInt(1)), nil
}
