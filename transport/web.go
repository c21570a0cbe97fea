package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	pb "llmos/proto/llmos/v1"
)

// maxAnonymousWebConns limits open HTTP connections without a client certificate. The limit is
// separate from maxAnonymousConns so that HTTP clients cannot prevent members from joining.
const maxAnonymousWebConns = 1024

// webProtocols lists the ALPN protocols offered to HTTP clients. gRPC also uses h2, so the port
// identifies HTTP clients by http/1.1, which gRPC clients do not offer.
var webProtocols = []string{"h2", ProtoHTTP}

// isHTTPClient reports whether an ALPN offer comes from an HTTP client, such as a browser or curl.
func isHTTPClient(offered []string) bool {
	return len(offered) == 0 || slices.Contains(offered, ProtoHTTP)
}

// handshakeTLSConfig returns the server config for one connection. The handshake sets *web to true
// if the connection should go to the HTTP server.
func (p *Port) handshakeTLSConfig(web *bool) *tls.Config {
	cfg := serverTLSConfig(p.creds, *p.protos.Load())
	cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if *web = p.servesHTTP.Load() && isHTTPClient(hello.SupportedProtos); *web {
			return p.withPublicWebCertificate(webTLSConfig(p.creds)), nil
		}
		if slices.Contains(hello.SupportedProtos, ProtoGRPC) {
			p.handshakeLimiter.yieldEvery(1)
		}
		return nil, nil
	}
	return cfg
}

// SetPublicWebCertificate sets a browser-trusted certificate for HTTP clients. The certificate is
// presented only if it is valid for the requested server name. Cluster members and other clients
// that trust the cluster's CA use different names and still receive the cluster certificate. A nil
// cfg removes the certificate.
func (p *Port) SetPublicWebCertificate(cfg *tls.Config) { p.publicWebTLS.Store(cfg) }

func (p *Port) withPublicWebCertificate(cfg *tls.Config) *tls.Config {
	if public := p.publicWebTLS.Load(); public != nil {
		own := cfg.GetCertificate
		cfg.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			cert, err := public.GetCertificate(hello)
			if err != nil || cert.Leaf == nil || cert.Leaf.VerifyHostname(hello.ServerName) != nil {
				return own(hello)
			}
			return cert, nil
		}
	}
	return cfg
}

// webTLSConfig returns the server config for HTTP clients. A client certificate is optional,
// because an HTTP client may authenticate with a token instead.
func webTLSConfig(creds *Credentials) *tls.Config {
	cfg := serverTLSConfig(creds, webProtocols)
	cfg.VerifyConnection = func(state tls.ConnectionState) error {
		if len(state.PeerCertificates) == 0 {
			return nil
		}
		_, err := verifyPeer(creds.TrustedCAs(), creds.identity.ClusterID, x509.ExtKeyUsageClientAuth, state)
		return err
	}
	return cfg
}

// limitAnonymousWebConn counts an HTTP connection without a client certificate against
// maxAnonymousWebConns. The HTTP server is responsible for time and size limits. The caller must
// hold p.mu.
func (p *Port) limitAnonymousWebConn(c *Conn, raw net.Conn) error {
	if p.anonymousWebConns >= maxAnonymousWebConns {
		return fmt.Errorf("too many HTTP clients without a certificate are connected (%d)", p.anonymousWebConns)
	}
	p.anonymousWebConns++
	c.onClose = sync.OnceFunc(func() {
		p.untrackConn(raw)
		p.mu.Lock()
		p.anonymousWebConns--
		p.mu.Unlock()
	})
	return nil
}

// ServeWeb runs srv on listener, which must come from Port.Listener(ProtoHTTP), until the port or
// srv is closed. It overwrites srv.ConnState.
func ServeWeb(srv *http.Server, listener net.Listener) error {
	l := &webListener{Listener: listener}
	srv.ConnState = l.onConnState
	return srv.Serve(l)
}

// webListener unwraps each connection to a *tls.Conn, because http.Server enables HTTP/2 only for
// that type.
type webListener struct {
	net.Listener
	conns sync.Map // maps each *tls.Conn to the *Conn that wraps it
}

// Accept waits for the next connection.
func (l *webListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	conn := c.(*Conn)
	l.conns.Store(conn.Conn, conn)
	return conn.Conn, nil
}

// onConnState stops the port from tracking a connection once the connection is closed or hijacked.
func (l *webListener) onConnState(raw net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	if c, open := l.conns.LoadAndDelete(raw); open && c.(*Conn).onClose != nil {
		c.(*Conn).onClose()
	}
}

// HTTPPeerAuthInfo returns the client of an HTTP request that arrived through a Port. The result is
// false if the client presented no certificate with an identity.
func HTTPPeerAuthInfo(r *http.Request) (AuthInfo, bool) {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return AuthInfo{}, false
	}
	leaf := r.TLS.PeerCertificates[0]
	id, err := ParseIdentity(leaf)
	return AuthInfo{Peer: id, Authenticated: err == nil, KeyHash: CertificateKeyHash(leaf), issuerKeyID: leaf.AuthorityKeyId}, err == nil
}

// TokenAuthInfo returns the AuthInfo for a client that authenticated with a token instead of a
// certificate.
func TokenAuthInfo(clusterID, tokenID string) AuthInfo {
	return AuthInfo{Peer: Identity{ClusterID: clusterID, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: tokenID}, Authenticated: true}
}

// ContextWithPeer attaches a gRPC peer to ctx for a call that did not arrive over gRPC.
// PeerIdentity, PeerKeyHash and PeerIssuerKeyID then work on the returned context.
func ContextWithPeer(ctx context.Context, info AuthInfo, from net.Addr) context.Context {
	info.CommonAuthInfo = credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}
	return peer.NewContext(ctx, &peer.Peer{Addr: from, AuthInfo: info})
}
