package transport

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"net/url"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// maxIDBytes limits the length of a cluster ID or member ID.
const maxIDBytes = 64

// Identity identifies a cluster member. A certificate encodes the identity as the URI
// spiffe://<cluster>/<server|agent|user>/<member>.
type Identity struct {
	ClusterID string
	Role      pb.MemberRole
	MemberID  string
}

var roleNames = map[pb.MemberRole]string{
	pb.MemberRole_MEMBER_ROLE_SERVER: "server",
	pb.MemberRole_MEMBER_ROLE_AGENT:  "agent",
	pb.MemberRole_MEMBER_ROLE_USER:   "user",
}

// RoleName returns "server", "agent", "user" or "unspecified".
func RoleName(role pb.MemberRole) string {
	if name, ok := roleNames[role]; ok {
		return name
	}
	return "unspecified"
}

// ParseRole is the inverse of RoleName. For an unknown name it returns MEMBER_ROLE_UNSPECIFIED and
// an error.
func ParseRole(name string) (pb.MemberRole, error) {
	for role, n := range roleNames {
		if n == name {
			return role, nil
		}
	}
	return pb.MemberRole_MEMBER_ROLE_UNSPECIFIED, fmt.Errorf("invalid role %q: must be server, agent or user", name)
}

// String returns a description such as "agent n-1f… of cluster c-2e…".
func (i Identity) String() string {
	return fmt.Sprintf("%s %s of cluster %s", RoleName(i.Role), i.MemberID, i.ClusterID)
}

// URI returns the SPIFFE URI that represents the identity in a certificate.
func (i Identity) URI() *url.URL {
	return &url.URL{Scheme: "spiffe", Host: i.ClusterID, Path: "/" + RoleName(i.Role) + "/" + i.MemberID}
}

// Validate returns an error if a field of the identity is missing or malformed.
func (i Identity) Validate() error {
	if err := validateID("cluster ID", i.ClusterID); err != nil {
		return err
	}
	if _, ok := roleNames[i.Role]; !ok {
		return fmt.Errorf("invalid role %v: must be server, agent or user", i.Role)
	}
	return validateID("member ID", i.MemberID)
}

// validateID restricts an ID to characters that need no escaping in a URI, path or log line.
func validateID(label, s string) error {
	if s == "" {
		return fmt.Errorf("the %s is empty", label)
	}
	if len(s) > maxIDBytes {
		return fmt.Errorf("the %s is %d bytes long; the limit is %d", label, len(s), maxIDBytes)
	}
	for _, r := range s {
		if (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' {
			return fmt.Errorf("the %s contains the invalid character %q; only lowercase letters, digits and - are allowed", label, r)
		}
	}
	return nil
}

// ParseIdentity returns the identity in the certificate's only URI. ParseIdentity does not verify
// the certificate. Connections returned by this package are already verified.
func ParseIdentity(cert *x509.Certificate) (Identity, error) {
	if len(cert.URIs) != 1 {
		return Identity{}, fmt.Errorf("the certificate has %d URIs, expected exactly one that identifies its owner", len(cert.URIs))
	}
	return parseSPIFFEURI(cert.URIs[0])
}

// CertificateKeyHash returns the SHA-256 hash of the certificate's public key. Stored records
// identify a member's key by this hash, which does not change when the certificate is renewed.
func CertificateKeyHash(cert *x509.Certificate) []byte {
	return PublicKeyHash(cert.RawSubjectPublicKeyInfo)
}

// PublicKeyHash returns the CertificateKeyHash for a DER SubjectPublicKeyInfo, as found in
// certificates and certificate signing requests.
func PublicKeyHash(publicKeyInfo []byte) []byte {
	sum := sha256.Sum256(publicKeyInfo)
	return sum[:]
}

func parseSPIFFEURI(u *url.URL) (Identity, error) {
	if u.Scheme != "spiffe" || u.User != nil || u.Opaque != "" || u.RawQuery != "" || u.ForceQuery || u.Fragment != "" || u.RawPath != "" {
		return Identity{}, fmt.Errorf("certificate URI %q is not spiffe://cluster/role/member", u)
	}
	parts := strings.Split(u.Path, "/")
	if len(parts) != 3 || parts[0] != "" {
		return Identity{}, fmt.Errorf("certificate URI %q is not spiffe://cluster/role/member", u)
	}
	role, err := ParseRole(parts[1])
	if err != nil {
		return Identity{}, fmt.Errorf("certificate URI %q: %w", u, err)
	}
	id := Identity{ClusterID: u.Host, Role: role, MemberID: parts[2]}
	if err := id.Validate(); err != nil {
		return Identity{}, fmt.Errorf("certificate URI %q: %w", u, err)
	}
	return id, nil
}
