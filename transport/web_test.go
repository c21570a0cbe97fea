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

	"llmos/test/harness/wait"
	"llmos/transport"
)

// serveWeb returns a Port and its HTTP server. The port's other protocols respond with their names,
// and HTTP responds with the caller's identity.
func serveWeb(t *testing.T, creds *transport.Credentials) (*transport.Port, *http.Server) {
	p := serveAllProtocols(t, creds)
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
			t.Errorf("ServeWeb() returned %v, want http.ErrServerClosed", err)
		}
	})
	wait.For(t, "the port to serve HTTP", func() bool { return transport.ServesHTTP(p) })
	return p, srv
}

// newHTTPClient returns an HTTP client that presents a client certificate if creds is not nil.
func newHTTPClient(creds *transport.Credentials, http2 bool) *http.Client {
	cfg := &tls.Config{InsecureSkipVerify: true}
	if creds != nil {
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { // Send the certificate even if the server does not list its CA.
			return transport.CertificateOf(creds), nil
		}
	}
	return &http.Client{Transport: &http.Transport{TLSClientConfig: cfg, ForceAttemptHTTP2: http2}, Timeout: testTimeout}
}

func getRootPage(t *testing.T, c *http.Client, p *transport.Port) string {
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
	authority := newCA(t, testClusterID)
	p, _ := serveWeb(t, newMemberCredentials(t, authority, serverRole, "s-1"))
	bob := newMemberCredentials(t, authority, userRole, "u-bob")
	for _, c := range []struct {
		client *http.Client
		want   string
	}{
		{newHTTPClient(nil, false), "HTTP/1.1 false "},
		{newHTTPClient(nil, true), "HTTP/2.0 false "},
		{newHTTPClient(bob, false), "HTTP/1.1 true u-bob"},
		{newHTTPClient(bob, true), "HTTP/2.0 true u-bob"},
	} {
		if got := getRootPage(t, c.client, p); got != c.want {
			t.Errorf("HTTP response = %q, want %q", got, c.want)
		}
	}
	for _, alpn := range memberProtocols {
		if got, err := dialAndReadGreeting(p.Addr().String(), alpn, newMemberCredentials(t, authority, serverRole, "s-2"), serverRole); err != nil || got != alpn {
			t.Errorf("dialing with protocol %s returned %q, %v, want a response from that protocol's listener", alpn, got, err)
		}
	}
}

func TestHTTPClientWithCertificateFromOtherCAIsRejected(t *testing.T) {
	p, _ := serveWeb(t, newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1"))
	stranger := newHTTPClient(newMemberCredentials(t, newCA(t, testClusterID), userRole, "u-eve"), true)
	if resp, err := stranger.Get("https://" + p.Addr().String() + "/"); err == nil {
		resp.Body.Close()
		t.Fatal("GET with a certificate from another CA succeeded, want a handshake error")
	}
}

// TestBrowsersDoNotUseUpConnectionLimitForJoiningNodes checks that browser connections do not use
// up the anonymous connection limit that joining members need, and that closed connections are no
// longer counted.
func TestBrowsersDoNotUseUpConnectionLimitForJoiningNodes(t *testing.T) {
	p, srv := serveWeb(t, newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1"))
	var open []*http.Client
	for range transport.MaxAnonymousConns + 5 {
		c := newHTTPClient(nil, len(open)%2 == 0)
		getRootPage(t, c, p)
		open = append(open, c)
	}
	if web, joining := transport.NumAnonymousConns(p); web != len(open) || joining != 0 {
		t.Errorf("the port counts %d browser and %d joining connections, want %d and 0", web, joining, len(open))
	}
	for _, c := range open {
		c.CloseIdleConnections()
	}
	if err := srv.Shutdown(context.Background()); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the port to release all closed connections", func() bool {
		web, _ := transport.NumAnonymousConns(p)
		return web == 0 && transport.NumOpenConns(p) == 0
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
	p, _ := serveWeb(t, newMemberCredentials(t, newCA(t, testClusterID), serverRole, "s-1"))
	p.SetPublicWebCertificate(&tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
	}})
	for name, own := range map[string]bool{"llmos.example.com": true, "other.example.com": false, "": false} {
		conn, err := tls.Dial("tcp", p.Addr().String(), &tls.Config{ServerName: name, InsecureSkipVerify: true})
		if err != nil {
			t.Fatal(err)
		}
		if got := conn.ConnectionState().PeerCertificates[0].Equal(leaf); got != own {
			t.Errorf("for server name %q, the port presented the custom web certificate = %t, want %t", name, got, own)
		}
		conn.Close()
	}
}
