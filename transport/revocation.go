package transport

import (
	"bytes"
	"crypto/x509"
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// SetRevokedNodes replaces the set of revoked nodes. Connections to and from a revoked node are
// rejected, and an agent also closes the connections that it has accepted from such a node. A
// revoked node that has joined again is accepted only with its new key.
func (p *Port) SetRevokedNodes(nodes []*pb.ShutNode) {
	keys := make(map[string][]byte, len(nodes))
	for _, n := range nodes {
		keys[n.GetId()] = n.GetKeySha256()
	}
	p.creds.revoked.Store(&keys)
	// A server keeps the connections open and fails the node's calls with an explanation.
	if p.creds.identity.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		p.CloseUntrustedConns()
	}
}

// checkNotRevoked returns an error if leaf is a revoked certificate of a node.
func (c *Credentials) checkNotRevoked(id Identity, leaf *x509.Certificate) error {
	nodes := c.revoked.Load()
	if nodes == nil || id.Role != pb.MemberRole_MEMBER_ROLE_AGENT {
		return nil
	}
	if key, revoked := (*nodes)[id.MemberID]; revoked && (len(key) == 0 || !bytes.Equal(key, CertificateKeyHash(leaf))) {
		return fmt.Errorf("the access of %s was revoked", id)
	}
	return nil
}

// trustsCertificate reports whether the certificate of an open connection is still trusted: the
// issuer is a trusted CA and the node is not revoked.
func (c *Credentials) trustsCertificate(leaf *x509.Certificate) bool {
	for _, ca := range c.TrustedCAs() {
		if leaf.CheckSignatureFrom(ca) == nil {
			id, err := ParseIdentity(leaf)
			return err == nil && c.checkNotRevoked(id, leaf) == nil
		}
	}
	return false
}
