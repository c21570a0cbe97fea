package transport

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// maxAuthorities limits the number of CAs in a certificate bundle. A member normally trusts one CA,
// or two during a CA rotation.
const maxAuthorities = 4

// certWithCA is a certificate and the CA that issued it.
type certWithCA struct {
	cert *tls.Certificate
	ca   *x509.Certificate
}

// certificateSet holds one certificate per trusted CA, oldest CA first. During a CA rotation the
// set has two certificates, and each peer is presented with the certificate that the peer can
// verify. Members that trust the new CA can therefore still connect to members that do not trust it
// yet. A certificateSet is immutable.
type certificateSet struct {
	key   crypto.Signer
	pairs []certWithCA
	roots *x509.CertPool
}

func newCertificateSet(key crypto.Signer, certs []certWithCA) *certificateSet {
	certs = slices.SortedFunc(slices.Values(certs), func(a, b certWithCA) int { return a.ca.NotBefore.Compare(b.ca.NotBefore) })
	i := &certificateSet{key: key, pairs: certs, roots: x509.NewCertPool()}
	for n, p := range certs {
		i.roots.AddCert(p.ca)
		// The chain includes the issuing CA, so that a joining member can compare the CA with the
		// pin in its token. The chain also includes the other trusted CAs, so that a client can
		// detect a CA rotation.
		chain := [][]byte{p.cert.Leaf.Raw, p.ca.Raw}
		for m, other := range certs {
			if m != n {
				chain = append(chain, other.ca.Raw)
			}
		}
		certs[n].cert = &tls.Certificate{Certificate: chain, PrivateKey: p.cert.PrivateKey, Leaf: p.cert.Leaf}
	}
	return i
}

func (c *certificateSet) oldest() certWithCA { return c.pairs[0] }
func (c *certificateSet) newest() certWithCA { return c.pairs[len(c.pairs)-1] }

func (c *certificateSet) trustedCAs() (out []*x509.Certificate) {
	for _, p := range c.pairs {
		out = append(out, p.ca)
	}
	return out
}

// hasIssuerOf reports whether the set has the CA of an already verified certificate. Each CA of a
// cluster has a unique subject.
func (c *certificateSet) hasIssuerOf(leaf *x509.Certificate) bool {
	return slices.ContainsFunc(c.pairs, func(p certWithCA) bool { return bytes.Equal(p.ca.RawSubject, leaf.RawIssuer) })
}

// serverNameForCA returns the TLS server name (SNI) with which a client requests a server
// certificate issued by the CA with the given pin.
func serverNameForCA(pin [sha256.Size]byte) string { return "ca-" + hex.EncodeToString(pin[:16]) }

// certificateForClient returns the certificate issued by the CA that the TLS server name selects.
// It falls back to the oldest CA, because a client such as a browser sends no such name.
func (c *certificateSet) certificateForClient(name string) *tls.Certificate {
	for _, p := range c.pairs {
		if serverNameForCA(ComputeCAPin(p.ca)) == name {
			return p.cert
		}
	}
	return c.oldest().cert
}

// certificateForServer returns the client certificate issued by the newest CA whose subject the
// server accepts. It falls back to the oldest CA.
func (c *certificateSet) certificateForServer(subjects [][]byte) *tls.Certificate {
	for _, p := range slices.Backward(c.pairs) {
		if slices.ContainsFunc(subjects, func(s []byte) bool { return bytes.Equal(s, p.ca.RawSubject) }) {
			return p.cert
		}
	}
	return c.oldest().cert
}

// RenewedCertificatesDER concatenates the certificates of a renewal response into the format that
// Credentials.ReplaceCertificates accepts.
func RenewedCertificatesDER(r *pb.RenewResponse) []byte {
	return slices.Concat(r.GetCertificateDer(), r.GetLaterDer())
}

// CertificatesDER returns every certificate followed by its CA certificate, in the format that
// ReplaceCertificates accepts.
func (c *Credentials) CertificatesDER() (der []byte) {
	for _, p := range c.certs.Load().pairs {
		der = slices.Concat(der, p.cert.Leaf.Raw, p.ca.Raw)
	}
	return der
}

// parseCertificateBundle parses concatenated DER certificates and pairs each leaf with its issuer,
// which must be in known or in der. All leaves must match key and have the same identity.
func parseCertificateBundle(der []byte, key crypto.Signer, known []*x509.Certificate) (pairs []certWithCA, id Identity, err error) {
	certs, err := x509.ParseCertificates(der)
	if err != nil || len(certs) == 0 || len(certs) > 2*maxAuthorities {
		return nil, id, fmt.Errorf("cannot parse the certificate: %w", cmp.Or(err, errors.New("the bundle has no certificates, or too many")))
	}
	for _, cert := range certs {
		if cert.IsCA {
			known = append(slices.Clip(known), cert)
		}
	}
	for _, leaf := range certs {
		if leaf.IsCA {
			continue
		}
		next, err := ParseIdentity(leaf)
		if err != nil {
			return nil, id, err
		}
		if id != (Identity{}) && next != id {
			return nil, id, fmt.Errorf("the bundle has certificates for different identities: %s and %s", id, next)
		}
		id = next
		public, ok := leaf.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
		if !ok || !public.Equal(key.Public()) {
			return nil, id, fmt.Errorf("the certificate of %s does not match the private key", id)
		}
		at := slices.IndexFunc(known, func(ca *x509.Certificate) bool { return leaf.CheckSignatureFrom(ca) == nil })
		if at < 0 {
			return nil, id, fmt.Errorf("the certificate of %s was not issued by a known certificate authority", id)
		}
		// If a CA issued several leaves, the last leaf is used.
		pairs = slices.DeleteFunc(pairs, func(p certWithCA) bool { return p.ca.Equal(known[at]) })
		pairs = append(pairs, certWithCA{&tls.Certificate{PrivateKey: key, Leaf: leaf}, known[at]})
	}
	if len(pairs) == 0 {
		return nil, id, errors.New("the bundle has a CA certificate but no member certificate")
	}
	return pairs, id, nil
}

// ReplaceCertificates installs renewed certificates for all later handshakes. der holds
// concatenated DER certificates: one or more leaves and, optionally, the CAs to trust from now on.
// The leaves must have the current key and identity. A currently trusted CA that issued none of the
// leaves stays trusted only if it is newer than all of the issuers.
func (c *Credentials) ReplaceCertificates(der []byte) error {
	c.replaceMu.Lock()
	defer c.replaceMu.Unlock()
	current := c.certs.Load()
	certs, id, err := parseCertificateBundle(der, current.key, current.trustedCAs())
	if err != nil {
		return err
	}
	if id != c.identity {
		return fmt.Errorf("the new certificate is for %s, not for %s", id, c.identity)
	}
	newest := newCertificateSet(current.key, certs).newest().ca
	for _, p := range current.pairs {
		if p.ca.NotBefore.After(newest.NotBefore) {
			certs = append(certs, p)
		}
	}
	c.certs.Store(newCertificateSet(current.key, certs))
	c.casOutdated.Store(false)
	return nil
}

// ReplaceKeyAndCertificates installs the key and certificates of next, which the same member
// obtained by joining again with a new key.
func (c *Credentials) ReplaceKeyAndCertificates(next *Credentials) error {
	if next.identity != c.identity {
		return fmt.Errorf("the new credentials are for %s, not for %s", next.identity, c.identity)
	}
	c.replaceMu.Lock()
	defer c.replaceMu.Unlock()
	c.certs.Store(next.certs.Load())
	c.casOutdated.Store(false)
	return nil
}

// PruneCAs stops trusting each CA that is not listed in pins and is older than the newest listed
// CA. It keeps the certificates issued by the remaining CAs and reports whether any CA was dropped.
func (c *Credentials) PruneCAs(pins [][]byte) (dropped bool) {
	c.replaceMu.Lock()
	defer c.replaceMu.Unlock()
	current := c.certs.Load()
	wanted := func(p certWithCA) bool {
		pin := ComputeCAPin(p.ca)
		return slices.ContainsFunc(pins, func(b []byte) bool { return bytes.Equal(b, pin[:]) })
	}
	var newest time.Time
	for _, p := range current.pairs {
		if wanted(p) {
			newest = p.ca.NotBefore
		}
	}
	kept := slices.DeleteFunc(slices.Clone(current.pairs), func(p certWithCA) bool { return !wanted(p) && p.ca.NotBefore.Before(newest) })
	if len(kept) == len(current.pairs) {
		return false
	}
	c.certs.Store(newCertificateSet(current.key, kept))
	return true
}

// TrustsCA reports whether the CA with the given pin is trusted.
func (c *Credentials) TrustsCA(pin []byte) bool {
	return slices.ContainsFunc(c.TrustedCAs(), func(ca *x509.Certificate) bool { own := ComputeCAPin(ca); return bytes.Equal(own[:], pin) })
}

// TrustedCAs returns the trusted CA certificates, oldest first. The caller must not modify the
// certificates.
func (c *Credentials) TrustedCAs() []*x509.Certificate { return c.certs.Load().trustedCAs() }

// HasOutdatedCAs reports whether a server has presented a set of CAs that differs from the trusted
// set. Renewing the certificate updates the trusted set.
func (c *Credentials) HasOutdatedCAs() bool { return c.casOutdated.Load() }

// detectOutdatedCAs sets casOutdated if the CAs in a verified server's chain differ from the
// trusted CAs.
func (c *Credentials) detectOutdatedCAs(chain []*x509.Certificate) {
	n := 0
	for _, cert := range chain {
		if pin := ComputeCAPin(cert); cert.IsCA {
			n++
			if !c.TrustsCA(pin[:]) {
				c.casOutdated.Store(true)
			}
		}
	}
	if n < len(c.TrustedCAs()) {
		c.casOutdated.Store(true)
	}
}

// verifyWithAnyCA returns nil if leaf verifies against at least one of the given CAs.
func verifyWithAnyCA(leaf *x509.Certificate, authorities []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) (err error) {
	for _, ca := range authorities {
		if err = verifyChain(leaf, ca, usage, now); err == nil {
			return nil
		}
	}
	return err
}
