package collective

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"
	"time"
)

// keyPurpose is the HKDF context that separates this use of the attempt key from other uses.
const keyPurpose = "llmos collective ed25519 v1"

// certificateNotAfter is the certificate's expiry time. The value is arbitrary: neither side checks
// the time, and the attempt key is valid only for one attempt.
var certificateNotAfter = time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)

// WrongKeyError reports that a peer does not have this attempt's key.
type WrongKeyError struct {
	Job    string
	Epoch  uint64 // this side's epoch
	Theirs string // job and epoch claimed by the peer's certificate; not authenticated
}

// Error returns a message that names both attempts.
func (e *WrongKeyError) Error() string {
	return fmt.Sprintf("the peer does not have the key of job %s (epoch %d); the peer identifies itself as %s", e.Job, e.Epoch, e.Theirs)
}

// peerEpoch returns the epoch that the peer's certificate claims. The second result is false unless
// the certificate names the same job.
func (e *WrongKeyError) peerEpoch() (uint64, bool) {
	text, ok := strings.CutPrefix(e.Theirs, fmt.Sprintf("job %s (epoch ", e.Job))
	if !ok {
		return 0, false
	}
	epoch, err := strconv.ParseUint(strings.TrimSuffix(text, ")"), 10, 64)
	return epoch, err == nil
}

// TLS returns a mutual TLS configuration that accepts only peers with the attempt's key. The
// configuration works for both servers and clients.
func TLS(c Config) (*tls.Config, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	if len(c.Key) != keyBytes {
		return nil, fmt.Errorf("the attempt key is %d bytes long, expected %d", len(c.Key), keyBytes)
	}
	return newAttemptTLSConfig(c)
}

// newAttemptTLSConfig builds the TLS configuration that both sides of every connection in the
// attempt use.
func newAttemptTLSConfig(c Config) (*tls.Config, error) {
	seed, err := hkdf.Key(sha256.New, c.Key, nil, keyPurpose, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive the key of %s: %w", c.describeAttempt(), err)
	}
	private := ed25519.NewKeyFromSeed(seed)
	public := private.Public().(ed25519.PublicKey)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: c.describeAttempt()},
		NotBefore: time.Unix(0, 0), NotAfter: certificateNotAfter}
	der, err := x509.CreateCertificate(nil, template, template, public, private)
	if err != nil {
		return nil, fmt.Errorf("cannot create the certificate of %s: %w", c.describeAttempt(), err)
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
		ClientAuth:             tls.RequireAnyClientCert,
		SessionTicketsDisabled: true, // an unread session ticket would turn a clean close into a TCP reset
		// Frames are large, so starting with small records would only add latency.
		DynamicRecordSizingDisabled: true,
		// There is no certificate chain to verify. VerifyConnection accepts exactly one public key,
		// and the TLS handshake proves that the peer has the matching private key.
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) != 1 {
				return errors.New("the peer did not present exactly one certificate")
			}
			remote := s.PeerCertificates[0]
			if key, ok := remote.PublicKey.(ed25519.PublicKey); !ok || !public.Equal(key) {
				return &WrongKeyError{Job: c.Job, Epoch: c.Epoch, Theirs: fmt.Sprintf("%.300s", remote.Subject.CommonName)}
			}
			return nil
		},
	}, nil
}
