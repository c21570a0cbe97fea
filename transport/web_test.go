package transport_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"testing"
	"time"

	"llmos/transport"
)

// serveWeb returns a Port and its HTTP server. The port's other protocols respond with their names,
// and HTTP responds with the caller's identity.
func serveWeb(t *testing.T, creds *transport.Credentials) (*transport.Port, *http.Server) {
	p := serveAll(t, creds)
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		who, known := transport.HTTPPeerAuthInfo(r)
		fmt.Fprintf(w, "%s %v %s", r.Proto, known, who.Peer.MemberID)
	})}
	ended := make(chan error, 1)
	listener := p.Listener(transport.ProtoHTTP)
	go func() { ended <- transport.ServeWeb(srv, listener) }()
	t.Cleanup(func() {
		_ = srv.Close()
		if err := <-ended; err != http.ErrServerClosed {
			t.Errorf("the HTTP server ended with %v", err)
		}
	})
	eventually(t, "the port offers HTTP", func() bool { return transport.OffersWeb(p) })
	return p, srv
}

// browser returns an HTTP client that presents a client certificate if creds is not nil.
func browser(creds *transport.Credentials, http2 bool) *http.Client {
	cfg := &tls.Config{InsecureSkipVerify: true}
	if creds != nil {
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { // Send the certificate even if the server does not list its CA.
			return transport.CertificateOf(creds), nil
		}
	}
	return &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, ForceAttemptHTTP2: http2}, Timeout: testTimeout}
}

func ask(t *testing.T, c *http.Client, p *transport.Port) string {
	t.Helper()
	resp, err := c.Get("https://" + p.Addr().String() + "/")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

func TestSharedPortRoutesHTTPAndGRPCSeparately(t *testing.T) {
	authority := newCA(t, cluster)
	p, _ := serveWeb(t, member(t, authority, server, "s-1"))
	bob := member(t, authority, user, "u-bob")
	for _, c := range []struct {
		client *http.Client
		want   string
	}{
		{browser(nil, false), "HTTP/1.1 false "},
		{browser(nil, true), "HTTP/2.0 false "},
		{browser(bob, false), "HTTP/1.1 true u-bob"},
		{browser(bob, true), "HTTP/2.0 true u-bob"},
	} {
		if got := ask(t, c.client, p); got != c.want {
			t.Errorf("HTTP answered %q, want %q", got, c.want)
		}
	}
	for _, alpn := range protos {
		if got, err := visit(p.Addr().String(), alpn, member(t, authority, server, "s-2"), server); err != nil || got != alpn {
			t.Errorf("%s: got %q, %v", alpn, got, err)
		}
	}
}

func TestHTTPClientWithCertificateFromOtherCAIsRejected(t *testing.T) {
	p, _ := serveWeb(t, member(t, newCA(t, cluster), server, "s-1"))
	stranger := browser(member(t, newCA(t, cluster), user, "u-eve"), true)
	if resp, err := stranger.Get("https://" + p.Addr().String() + "/"); err == nil {
		resp.Body.Close()
		t.Fatal("a certificate of another authority was taken")
	}
}

// TestBrowsersDoNotUseUpConnectionLimitForJoiningNodes checks that browser connections do not use up the
// anonymous connection limit that joining members need, and that closed connections are no longer
// counted.
func TestBrowsersDoNotUseUpConnectionLimitForJoiningNodes(t *testing.T) {
	p, srv := serveWeb(t, member(t, newCA(t, cluster), server, "s-1"))
	var open []*http.Client
	for range transport.AnonymousMax + 5 {
		c := browser(nil, len(open)%2 == 0)
		ask(t, c, p)
		open = append(open, c)
	}
	if web, joining := transport.Anonymous(p); web != len(open) || joining != 0 {
		t.Errorf("%d browsers and %d joining members are counted, want %d and none", web, joining, len(open))
	}
	for _, c := range open {
		c.CloseIdleConnections()
	}
	if err := srv.Shutdown(context.Background()); err != nil {
		t.Fatal(err)
	}
	eventually(t, "no browser and no connection is counted after all have gone", func() bool {
		web, _ := transport.Anonymous(p)
		return web == 0 && transport.Open(p) == 0
	})
}

// TestCustomWebCertificateIsSelectedBySNI checks that the port presents a custom web certificate
// only to clients that request one of that certificate's names.
func TestCustomWebCertificateIsSelectedBySNI(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	named := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"llmos.example.com"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, named, named, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	p, _ := serveWeb(t, member(t, newCA(t, cluster), server, "s-1"))
	p.SetPublicWebCertificate(&tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
	}})
	for name, own := range map[string]bool{"llmos.example.com": true, "other.example.com": false, "": false} {
		conn, err := tls.Dial("tcp", p.Addr().String(), &tls.Config{ServerName: name, InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		if got := conn.ConnectionState().PeerCertificates[0].Equal(leaf); got != own {
			t.Errorf("who comes by %q is shown the certificate for browsers: %t", name, got)
		}
		conn.Close()
	}
}
