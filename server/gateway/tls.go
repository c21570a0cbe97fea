package gateway

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"os"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file loads the TLS certificate of a gateway or the web console, and verifies peer gateways
// against that certificate.

// certReloadInterval is how often the certificate file is checked for changes.
const certReloadInterval = time.Minute

// LoadTLSConfig returns a server TLS configuration for a PEM certificate chain and private key, or
// nil if both paths are empty. name is the prefix of the flags --NAME-cert and --NAME-key, for
// error messages. Renewed files are reloaded automatically. If a reload fails, the previous
// certificate stays in use.
func LoadTLSConfig(name, certFile, keyFile string, log *slog.Logger) (*tls.Config, error) {
	if (certFile == "") != (keyFile == "") {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "--%s-cert and --%s-key must be used together", name, name).At(name+"-cert", 0)
	} else if certFile == "" {
		return nil, nil
	}
	c := &certReloader{certFile: certFile, keyFile: keyFile, log: log}
	if err := c.reloadIfChanged(time.Now()); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot load the %s TLS certificate: %w", name, err).At(name+"-cert", 0).
			Hint("set --%s-cert to a PEM file with the certificate chain, and --%s-key to a PEM file with the private key", name, name)
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: c.getCertificate}, nil
}

// peerTLSConfig returns the client TLS configuration for connecting to other gateways, or nil if
// ownConfig is nil. All gateways share one DNS name but are dialed by address. A peer is therefore
// verified against the name in this gateway's certificate.
func peerTLSConfig(ownConfig *tls.Config) *tls.Config {
	if ownConfig == nil {
		return nil
	}
	verify := func(peer tls.ConnectionState) error {
		ownCert := &tls.Certificate{}
		if len(ownConfig.Certificates) > 0 {
			ownCert = &ownConfig.Certificates[0]
		} else if ownConfig.GetCertificate != nil {
			var err error
			if ownCert, err = ownConfig.GetCertificate(&tls.ClientHelloInfo{}); err != nil {
				return err
			}
		}
		return verifyPeerChain(ownCert, peer.PeerCertificates)
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true, VerifyConnection: verify} // verify replaces the default verification
}

// verifyPeerChain checks that chain is valid for the first DNS name of ownCert. The certificates in
// ownCert are trusted in addition to the system roots, because ownCert may be self-signed.
func verifyPeerChain(ownCert *tls.Certificate, chain []*x509.Certificate) error {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	name := ""
	for i, der := range ownCert.Certificate {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		if roots.AddCert(c); i == 0 && len(c.DNSNames) > 0 {
			name = c.DNSNames[0]
		}
	}
	if name == "" || len(chain) == 0 {
		return errors.New("cannot verify another gateway, because this gateway's TLS certificate has no DNS name or the other gateway sent no certificate")
	}
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	_, err = chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, DNSName: name})
	return err
}

type certReloader struct {
	certFile, keyFile string
	log               *slog.Logger

	mu        sync.Mutex
	cert      *tls.Certificate
	checkedAt time.Time
	modTime   time.Time // modification time of the loaded certificate file
}

func (c *certReloader) getCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := time.Now(); now.Sub(c.checkedAt) > certReloadInterval {
		if err := c.reloadIfChanged(now); err != nil {
			c.log.Warn("failed to load the renewed TLS certificate; still using the previous certificate", "err", err)
		}
	}
	return c.cert, nil
}

// reloadIfChanged reloads the key pair if the modification time of the certificate file has
// changed.
func (c *certReloader) reloadIfChanged(now time.Time) error {
	c.checkedAt = now
	info, err := os.Stat(c.certFile)
	if err != nil {
		return err
	}
	if info.ModTime().Equal(c.modTime) {
		return nil
	}
	cert, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	if err != nil {
		return err
	}
	c.cert, c.modTime = &cert, info.ModTime()
	return nil
}
