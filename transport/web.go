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

// webAnonymousMax is how many connections without a certificate browsers and curl may hold open. They are
// counted apart from those of joining members, which they could otherwise keep out.
const webAnonymousMax = 1024

// webProtocols are what a client of HTTP may speak. h2 is also the name of gRPC, so the port tells the two apart
// by http/1.1, which gRPC's clients do not offer.
var webProtocols = []string{"h2", ProtoHTTP}

// speaksWeb says whether the client's offer is that of a browser or a program like curl.
func speaksWeb(offered []string) bool {
	return len(offered) == 0 || slices.Contains(offered, ProtoHTTP)
}

// config is for the handshake of one connection, which tells web whether the client speaks HTTP.
func (p *Port) config(web *bool) *tls.Config {
	cfg := serverConfig(p.creds, *p.protos.Load())
	cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if *web = p.web.Load() && speaksWeb(hello.SupportedProtos); *web {
			return p.named(webConfig(p.creds)), nil
		}
		if slices.Contains(hello.SupportedProtos, ProtoGRPC) {
			p.greetings.wait(1)
		}
		return nil, nil
	}
	return cfg
}

// ShowWeb has browsers shown a certificate that they trust, where they come by a name in it; nil: there is none. Members of the
// cluster, and what goes by its authority, call the port by other names.
func (p *Port) ShowWeb(cfg *tls.Config) { p.shown.Store(cfg) }

func (p *Port) named(cfg *tls.Config) *tls.Config {
	if shown := p.shown.Load(); shown != nil {
		own := cfg.GetCertificate
		cfg.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			cert, err := shown.GetCertificate(hello)
			if err != nil || cert.Leaf == nil || cert.Leaf.VerifyHostname(hello.ServerName) != nil {
				return own(hello)
			}
			return cert, nil
		}
	}
	return cfg
}

// webConfig serves HTTP. A certificate is welcome and not needed: such a client may show a token instead.
func webConfig(creds *Credentials) *tls.Config {
	cfg := serverConfig(creds, webProtocols)
	cfg.VerifyConnection = func(state tls.ConnectionState) error {
		if len(state.PeerCertificates) == 0 {
			return nil
		}
		_, err := verifyPeer(creds.Authorities(), creds.identity.ClusterID, x509.ExtKeyUsageClientAuth, state)
		return err
	}
	return cfg
}

// limitWeb bounds how many clients of HTTP without a certificate are connected; the caller holds mu.
// How long they may stay and what they may send is the HTTP server's to bound.
func (p *Port) limitWeb(c *Conn, raw net.Conn) error {
	if p.webAnonymous >= webAnonymousMax {
		return fmt.Errorf("%d clients of HTTP without a certificate are connected", p.webAnonymous)
	}
	p.webAnonymous++
	c.onClose = sync.OnceFunc(func() {
		p.forget(raw)
		p.mu.Lock()
		p.webAnonymous--
		p.mu.Unlock()
	})
	return nil
}

// ServeWeb has srv answer the port's clients of HTTP until one of the two is closed. It sets srv.ConnState.
func (p *Port) ServeWeb(srv *http.Server) error {
	l := &webListener{Listener: p.Listener(ProtoHTTP)}
	srv.ConnState = l.follow
	return srv.Serve(l)
}

// webListener hands out the bare *tls.Conn: with any other type http.Server speaks no HTTP/2.
type webListener struct {
	net.Listener
	open sync.Map // *tls.Conn to its *Conn
}

// Accept waits for the next connection.
func (l *webListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	conn := c.(*Conn)
	l.open.Store(conn.Conn, conn)
	return conn.Conn, nil
}

// follow tells the port of connections that the HTTP server has closed, or has given away and will not close.
func (l *webListener) follow(raw net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	if c, open := l.open.LoadAndDelete(raw); open && c.(*Conn).onClose != nil {
		c.(*Conn).onClose()
	}
}

// WebPeer says who sent an HTTP request that came through a port; false when they showed no certificate.
func WebPeer(r *http.Request) (AuthInfo, bool) {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return AuthInfo{}, false
	}
	leaf := r.TLS.PeerCertificates[0]
	id, err := ParseIdentity(leaf)
	return AuthInfo{Peer: id, Known: err == nil, Key: KeySum(leaf), issuer: leaf.AuthorityKeyId}, err == nil
}

// TokenPeer is somebody who has shown a token in place of a certificate.
func TokenPeer(clusterID, tokenID string) AuthInfo {
	return AuthInfo{Peer: Identity{ClusterID: clusterID, Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: tokenID}, Known: true}
}

// WithPeer gives the context of a call that somebody makes from an address without gRPC. PeerIdentity and its like read it.
func WithPeer(ctx context.Context, info AuthInfo, from net.Addr) context.Context {
	info.CommonAuthInfo = credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}
	return peer.NewContext(ctx, &peer.Peer{Addr: from, AuthInfo: info})
}
