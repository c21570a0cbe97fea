package gateway

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"llmos/proto/gatewaytls"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/advertise"
)

// This file obtains and renews the certificate that the cluster's CA issues to a gateway.

const (
	certCheckInterval    = time.Second // a check is local and cheap
	certRequestTimeout   = 10 * time.Second
	maxCertRetryDelay    = time.Minute
	firstCertWaitTimeout = 5 * time.Second // for a handshake that arrives before the first certificate
)

// MaxNames limits Config.Names. The certificate also needs room for the gateway's own addresses.
const MaxNames = limits.CertificateHosts / 2

// ClusterCA gives a gateway access to the cluster's certificate authority.
type ClusterCA struct {
	// Issue signs a certificate with each trusted CA.
	Issue func(context.Context, *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error)
	// Trusted returns the trusted CAs, oldest first. There are two during a CA rotation.
	Trusted func() []*x509.Certificate
}

// clusterCertificate is a gateway's certificate from the cluster's CA. The private key exists only in memory.
type clusterCertificate struct {
	ca     *ClusterCA
	hosts  []string
	log    *slog.Logger
	issued atomic.Pointer[issuedCertificates]
	ready  chan struct{} // closed when issued is set
}

// issuedCertificates is the result of one certificate request.
type issuedCertificates struct {
	cas     []*x509.Certificate // the CAs that were trusted at the time of the request
	current *tls.Certificate
	renewAt time.Time
}

// certificateHosts returns the names and addresses for which the gateway's certificate is valid.
func (g *Gateway) certificateHosts() []string {
	hosts := slices.Concat([]string{gatewaytls.ServerName}, advertise.CertificateHosts(g.host()), g.cfg.Names)
	if g.listener.Addr().(*net.TCPAddr).IP.IsUnspecified() {
		addrs, _ := net.InterfaceAddrs() // the advertised address suffices
		for _, addr := range addrs {
			if a, ok := addr.(*net.IPNet); ok && a.IP.IsGlobalUnicast() && !slices.Contains(hosts, a.IP.String()) {
				hosts = append(hosts, a.IP.String())
			}
		}
	}
	return hosts[:min(len(hosts), limits.CertificateHosts)]
}

// get returns the certificate for a handshake.
func (c *clusterCertificate) get(ctx context.Context) (*tls.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, firstCertWaitTimeout)
	defer cancel()
	select {
	case <-c.ready:
		return c.issued.Load().current, nil
	case <-ctx.Done():
		return nil, errors.New("the gateway has no certificate yet")
	}
}

// run keeps the certificate current until ctx is canceled.
func (c *clusterCertificate) run(ctx context.Context) {
	for failures := 0; ; {
		if err := c.renewIfDue(ctx, time.Now()); err == nil {
			failures = 0
		} else if ctx.Err() == nil {
			c.log.Warn("failed to get a TLS certificate for the gateway; retrying", "err", err)
			failures++
		}
		if ctxtime.Sleep(ctx, backoff.Delay(certCheckInterval, maxCertRetryDelay, failures)) != nil {
			return
		}
	}
}

// renewIfDue requests a certificate after two thirds of the lifetime, and when the trusted CAs change.
func (c *clusterCertificate) renewIfDue(ctx context.Context, now time.Time) error {
	cas, old := c.ca.Trusted(), c.issued.Load()
	if old != nil && now.Before(old.renewAt) && slices.EqualFunc(old.cas, cas, (*x509.Certificate).Equal) {
		return nil
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	leaf, err := c.request(ctx, key, cas)
	if err != nil {
		return err
	}
	cert := &tls.Certificate{Certificate: [][]byte{leaf.Raw}, PrivateKey: key, Leaf: leaf}
	lifetime := max(leaf.NotAfter.Sub(now), maxCertRetryDelay) // a wrong clock must not cause a request per check
	c.issued.Store(&issuedCertificates{cas: cas, current: cert, renewAt: now.Add(lifetime / 3 * 2)})
	if old == nil {
		close(c.ready)
	}
	return nil
}

// request returns a certificate for key from the oldest of cas that still issues certificates. The
// clients' CA files therefore stay valid until a rotation retires the old CA.
func (c *clusterCertificate) request(ctx context.Context, key crypto.Signer, cas []*x509.Certificate) (*x509.Certificate, error) {
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, certRequestTimeout)
	defer cancel()
	resp, err := c.ca.Issue(ctx, &pb.IssueGatewayCertificateRequest{CsrDer: csr, Hosts: c.hosts})
	if err != nil {
		return nil, err
	}
	certs, err := x509.ParseCertificates(slices.Concat(resp.CertificateDer, resp.LaterDer))
	if err != nil {
		return nil, err
	}
	for _, ca := range cas {
		for _, leaf := range certs {
			if !leaf.IsCA && leaf.CheckSignatureFrom(ca) == nil {
				return leaf, nil
			}
		}
	}
	return nil, errors.New("no trusted CA issued the new certificate")
}
