package gateway

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"log"
	"math/big"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func newCertificate(t *testing.T, names ...string) tls.Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "gateway"}, DNSNames: names, NotAfter: time.Now().Add(time.Hour), BasicConstraintsValid: true, IsCA: true}
	der, err := x509.CreateCertificate(rand.Reader, c, c, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// TestPeerGatewayIsVerifiedBySharedCertificate checks that a gateway verifies a peer against its
// own certificate and host name, regardless of the peer's address.
func TestPeerGatewayIsVerifiedBySharedCertificate(t *testing.T) {
	ours, stranger, nameless := newCertificate(t, "models.example.org"), newCertificate(t, "models.example.org"), newCertificate(t)
	for _, c := range []struct {
		own, peer tls.Certificate
		known     bool
	}{{ours, ours, true}, {ours, stranger, false}, {nameless, nameless, false}} {
		peer := httptest.NewUnstartedServer(http.NotFoundHandler())
		peer.Config.ErrorLog = log.New(io.Discard, "", 0)
		peer.TLS = &tls.Config{Certificates: []tls.Certificate{c.peer}}
		peer.StartTLS()
		defer peer.Close()
		client := http.Client{Transport: &http.Transport{TLSClientConfig: peerTLSConfig(&tls.Config{Certificates: []tls.Certificate{c.own}}), DisableKeepAlives: true}}
		resp, err := client.Get(peer.URL)
		if (err == nil) != c.known {
			t.Errorf("GET from a peer gateway (shared certificate: %v) returned the error %v, want success only with the shared certificate",
				c.known, err)
		}
		if err == nil {
			_ = resp.Body.Close()
		}
	}
	if peerTLSConfig(nil) != nil {
		t.Error("peerTLSConfig(nil) returned a configuration, want nil")
	}
}
