package gateway

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"

	"llmos/proto/gatewaytls"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
	"llmos/server/gateway/routes"
)

// This file serves TLS and plain HTTP on one port, and restricts plain HTTP to the gateway's own host.

// tlsHandshakeRecord is the first byte that a TLS client sends. No HTTP method starts with this byte.
const tlsHandshakeRecord = 0x16

// serverTLSConfig returns the configuration for client connections, or nil if the gateway has no certificate.
func (g *Gateway) serverTLSConfig() *tls.Config {
	if g.clusterCert == nil && g.cfg.TLS == nil {
		return nil
	}
	getCertificate := func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if g.cfg.TLS == nil || g.clusterCert != nil && hello.ServerName == gatewaytls.ServerName {
			return g.clusterCert.get(hello.Context())
		}
		return g.cfg.TLS.GetCertificate(hello)
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}, GetCertificate: getCertificate}
}

// RequiresTLS reports whether the gateway rejects plain HTTP from other hosts.
func (g *Gateway) RequiresTLS() bool { return g.tlsConfig != nil && !g.cfg.AllowPlainHTTP }

// negotiateTLS waits for the client's first bytes, and completes the handshake if they start one.
// Otherwise, the bytes stay in c.buf as the start of the first request.
func (c *clientConn) negotiateTLS() error {
	if err := c.enterIdle(); err != nil {
		return err
	}
	n, err := c.nc.Read(c.buf)
	if n == 0 {
		return errOrEOF(err)
	}
	if c.buf[0] != tlsHandshakeRecord {
		c.w = n
		return nil
	}
	conn := tls.Server(&replayConn{Conn: c.nc, unread: c.buf[:n]}, c.g.tlsConfig)
	ctx, cancel := context.WithTimeout(c.g.background, readHeadTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	c.nc, c.isTLS = conn, true
	// A task's forwarded port connects with this name, on behalf of any local account.
	c.isForwarded = conn.ConnectionState().ServerName == gatewaytls.ServerName
	return nil
}

// replayConn is a connection whose first bytes have already been read.
type replayConn struct {
	net.Conn
	unread []byte
}

func (c *replayConn) Read(to []byte) (int, error) {
	if len(c.unread) == 0 {
		return c.Conn.Read(to)
	}
	n := copy(to, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// checkEncrypted rejects a request that arrived unencrypted from another host. The response is not
// a redirect, because the client would then keep sending its key unencrypted first.
func (c *clientConn) checkEncrypted() error {
	if c.isTLS || c.isLoopback || c.preauthKeyID != nil || !c.g.RequiresTLS() || c.hasPlainHTTPKey() {
		return nil
	}
	trust := " and trust the CA certificate that `llmos key ca` prints"
	if c.g.cfg.TLS != nil {
		trust = ""
	}
	const format = "this gateway accepts only HTTPS from other hosts, because plain HTTP exposes API keys; use https://%s%s; " +
		"behind a proxy that terminates TLS, start the gateway with --gateway-plain-http"
	return &openai.Error{Status: http.StatusBadRequest, Type: openai.TypeInvalidRequest, Code: "https_required", NoRetry: true,
		Message: fmt.Sprintf(format, c.req.Host, trust)}
}

// hasPlainHTTPKey reports whether the request's key belongs to a job whose shim may lack TLS. It selects the
// same header as authenticate, which checks the key's secret.
func (c *clientConn) hasPlainHTTPKey() bool {
	for _, f := range c.req.Fields {
		if f.Kind != http1.FieldAuthorization && f.Kind != http1.FieldAPIKey {
			continue
		}
		if id, _, ok := routes.ParseAccessKey(apiKeyFromHeader(f)); ok {
			key := c.g.table.Load().keys[id]
			return key != nil && key.allowsPlainHTTP
		}
	}
	return false
}

// dialPeer opens a TLS connection to another gateway of the cluster.
func (g *Gateway) dialPeer(ctx context.Context, network, addr string) (net.Conn, error) {
	var caPEM string
	if g.cfg.CA != nil {
		caPEM = gatewaytls.EncodeCAs(g.cfg.CA.Trusted())
	}
	dialer := tls.Dialer{Config: gatewaytls.ClientConfig(caPEM)}
	return dialer.DialContext(ctx, network, addr)
}
