package gateway

import (
	"crypto/tls"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file loads the TLS certificate that an administrator supplies for a gateway or the web console.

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

// PublicURL returns the base URL with the first usable name in the certificate of Config.TLS, or ""
// if the gateway has no such certificate.
func (g *Gateway) PublicURL() string {
	if g.cfg.TLS == nil {
		return ""
	}
	cert, err := g.cfg.TLS.GetCertificate(&tls.ClientHelloInfo{})
	if err != nil || cert.Leaf == nil || cert.Leaf.VerifyHostname(g.host()) == nil {
		return g.URL()
	}
	_, port, _ := net.SplitHostPort(g.Addr())
	for _, name := range cert.Leaf.DNSNames {
		if !strings.HasPrefix(name, "*") {
			return "https://" + net.JoinHostPort(name, port)
		}
	}
	return g.URL()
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
