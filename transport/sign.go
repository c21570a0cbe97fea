package transport

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"
)

// maxSignedBytes limits the combined size of a signed message and the signer's certificate.
const maxSignedBytes = 64 << 10

// digestForSigning returns the digest that is signed for message. Including purpose prevents a
// signature from being valid for another use, including TLS.
func digestForSigning(purpose string, message []byte) []byte {
	h := sha256.New()
	fmt.Fprintf(h, "llmos signs %s\x00", purpose)
	h.Write(message)
	return h.Sum(nil)
}

// Sign signs message for the given purpose with the process's key. It returns the signature and the
// certificate needed to verify the signature.
func (c *Credentials) Sign(purpose string, message []byte) (signature, certDER []byte, err error) {
	signature, err = c.certs.Load().key.Sign(rand.Reader, digestForSigning(purpose, message), crypto.SHA256)
	if err != nil {
		return nil, nil, fmt.Errorf("sign %s: %w", purpose, err)
	}
	// During a CA rotation, only the oldest CA is trusted by every member.
	return signature, c.certs.Load().oldest().cert.Leaf.Raw, nil
}

// VerifySigned checks that a member of this cluster with role want signed message for the given
// purpose, and returns the signer's identity.
func (c *Credentials) VerifySigned(purpose string, message, signature, certDER []byte, want pb.MemberRole) (Identity, error) {
	if len(message)+len(certDER) > maxSignedBytes {
		return Identity{}, fmt.Errorf("verify %s: the signed message is larger than %d bytes", purpose, maxSignedBytes)
	}
	leaf, err := x509.ParseCertificate(certDER)
	if err != nil {
		return Identity{}, fmt.Errorf("verify %s: cannot parse the signer's certificate: %w", purpose, err)
	}
	if err := verifyWithAnyCA(leaf, c.TrustedCAs(), x509.ExtKeyUsageServerAuth, time.Now()); err != nil {
		return Identity{}, fmt.Errorf("verify %s: invalid signer certificate: %w", purpose, err)
	}
	id, err := ParseIdentity(leaf)
	if err != nil {
		return Identity{}, fmt.Errorf("verify %s: %w", purpose, err)
	}
	if id.ClusterID != c.identity.ClusterID || id.Role != want {
		return Identity{}, fmt.Errorf("verify %s: unexpected signer %s", purpose, id)
	}
	key, ok := leaf.PublicKey.(*ecdsa.PublicKey)
	if !ok || !ecdsa.VerifyASN1(key, digestForSigning(purpose, message), signature) {
		return Identity{}, fmt.Errorf("verify %s: %w", purpose, errInvalidSignature)
	}
	return id, nil
}

var errInvalidSignature = errors.New("invalid signature")
