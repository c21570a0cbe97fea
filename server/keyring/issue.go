package keyring

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"time"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const maxDNSLabelLen = 63 // maximum bytes in one label of a DNS name

// IssueCertificate signs a certificate for id, with hosts (IP addresses or DNS names) as subject
// alternative names. The certificate is valid for ttl, but not beyond the expiry of the CA. Only
// the public key is taken from the CSR, after the CSR's signature is verified. The key must be
// ECDSA P-256. Invalid arguments produce a *fault.Error.
func (c *CA) IssueCertificate(csrDER []byte, id transport.Identity, hosts []string, ttl time.Duration, now time.Time) ([]byte, error) {
	if err := c.checkIdentity(id, ttl); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot issue a certificate: %w", err)
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{Organization: []string{id.ClusterID}, CommonName: id.MemberID},
		ExtKeyUsage: extKeyUsages(id.Role),
		URIs:        []*url.URL{id.URI()},
	}
	return c.sign(template, id.String(), csrDER, hosts, ttl, now)
}

// issueGatewayCertificate signs a certificate for a TLS server. The certificate has no identity, so
// no member accepts it from a peer.
func (c *CA) issueGatewayCertificate(csrDER []byte, hosts []string, now time.Time) ([]byte, error) {
	template := &x509.Certificate{
		Subject:     pkix.Name{Organization: []string{c.ClusterID()}, CommonName: "llmos gateway"},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	return c.sign(template, "a gateway", csrDER, hosts, transport.NodeCertificateLifetime, now)
}

// sign completes template and signs it. owner describes the certificate's owner in errors.
func (c *CA) sign(template *x509.Certificate, owner string, csrDER []byte, hosts []string, ttl time.Duration,
	now time.Time) ([]byte, error) {
	public, err := verifiedCSRKey(csrDER)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot issue a certificate for %s: %w", owner, err).At("csr_der", 0)
	}
	if template.SerialNumber, err = newSerial(); err != nil {
		return nil, err
	}
	template.NotBefore, template.NotAfter = now.Add(-certBackdate), now.Add(ttl)
	template.KeyUsage, template.BasicConstraintsValid = x509.KeyUsageDigitalSignature, true
	if template.NotAfter.After(c.cert.NotAfter) {
		template.NotAfter = c.cert.NotAfter
	}
	if err := addSubjectAltNames(template, hosts); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot issue a certificate for %s: %w", owner, err).At("hosts", 0)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, c.cert, public, c.key)
	if err != nil {
		return nil, fmt.Errorf("cannot sign the certificate for %s: %w", owner, err)
	}
	return der, nil
}

// ValidateHosts returns an error if a certificate cannot contain the given DNS names and IP addresses.
func ValidateHosts(hosts []string) error { return addSubjectAltNames(&x509.Certificate{}, hosts) }

func (c *CA) checkIdentity(id transport.Identity, ttl time.Duration) error {
	if err := id.Validate(); err != nil {
		return err
	}
	if id.ClusterID != c.ClusterID() {
		return fmt.Errorf("%s does not belong to cluster %s", id, c.ClusterID())
	}
	if ttl <= 0 {
		return fmt.Errorf("invalid certificate lifetime %s: must be greater than 0", ttl)
	}
	return nil
}

// extKeyUsages returns the extended key usages for a role. A user's certificate cannot authenticate
// a TLS server.
func extKeyUsages(role pb.MemberRole) []x509.ExtKeyUsage {
	if role == pb.MemberRole_MEMBER_ROLE_USER {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}
}

// verifiedCSRKey verifies a CSR's signature, which proves possession of the private key, and
// returns the public key.
func verifiedCSRKey(csrDER []byte) (*ecdsa.PublicKey, error) {
	if len(csrDER) > limits.CSRBytes {
		return nil, fmt.Errorf("the certificate request is %d bytes long; the limit is %d", len(csrDER), limits.CSRBytes)
	}
	csr, err := x509.ParseCertificateRequest(csrDER)
	if err != nil {
		return nil, fmt.Errorf("cannot parse the certificate request: %w", err)
	}
	public, ok := csr.PublicKey.(*ecdsa.PublicKey)
	if !ok || public.Curve != elliptic.P256() {
		return nil, errors.New("the certificate request must use an ECDSA P-256 key")
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("the certificate request has an invalid signature: %w", err)
	}
	return public, nil
}

func addSubjectAltNames(template *x509.Certificate, hosts []string) error {
	if len(hosts) > limits.CertificateHosts {
		return fmt.Errorf("the certificate request lists %d hostnames and IP addresses; the limit is %d", len(hosts), limits.CertificateHosts)
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
			continue
		}
		if !isValidDNSName(host) {
			return fmt.Errorf("%q is not a valid IP address or hostname", host)
		}
		template.DNSNames = append(template.DNSNames, host)
	}
	return nil
}

func isValidDNSName(s string) bool {
	if s == "" || len(s) > limits.HostBytes {
		return false
	}
	for _, label := range strings.Split(s, ".") {
		if label == "" || len(label) > maxDNSLabelLen || label[0] == '-' || label[len(label)-1] == '-' {
			return false
		}
		for _, r := range label {
			if (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '_' {
				return false
			}
		}
	}
	return true
}
