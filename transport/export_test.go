package transport

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"time"
)

// These declarations export internals to the external test package, which can import server/keyring
// without an import cycle.
const (
	MaxAnonymousConns       = maxAnonymousConns
	MaxAnonymousBytes       = maxAnonymousBytes
	MaxHandshakesPerAddress = maxHandshakesPerAddress
	TokenTextMax            = maxTokenBytes
)

// CertificateOf returns a member's certificate chain and key, for test clients that build their own
// TLS configuration.
func CertificateOf(c *Credentials) *tls.Certificate { return c.certs.Load().oldest().cert }

var RenewalTime = renewalTime

// RunCertificateRenewalWithClock is like RunCertificateRenewal, but takes the retry delay and the
// clock.
func RunCertificateRenewalWithClock(ctx context.Context, retry time.Duration, now func() time.Time, creds *Credentials,
	renew func(context.Context, []byte) ([]byte, error), save func() error, log *slog.Logger) {
	r := &certRenewer{creds: creds, renew: renew, save: save, log: log, minRetryDelay: retry, now: now, jitter: 0.5}
	r.run(ctx)
}

// FailAccepts makes the first n accepts fail with err. Call it before Serve.
func (p *Port) FailAccepts(n int, err error) {
	next := p.accept
	p.accept = func() (*net.TCPConn, error) {
		if n > 0 {
			n--
			return nil, err
		}
		return next()
	}
}

// ServesHTTP reports whether the port has started serving HTTP.
func ServesHTTP(p *Port) bool { return p.servesHTTP.Load() }

// NumAnonymousConns returns the numbers of open connections without a client certificate, from
// browsers and from joining members.
func NumAnonymousConns(p *Port) (web, joining int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.anonymousWebConns, p.anonymousConns
}

// NumOpenConns returns the number of connections that the port tracks.
func NumOpenConns(p *Port) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}

// NumAdmittedMessages returns the number of messages that the port's limiter has admitted since it
// last yielded to other goroutines.
func NumAdmittedMessages(p *Port) int {
	p.messageLimiter.mu.Lock()
	defer p.messageLimiter.mu.Unlock()
	return p.messageLimiter.sinceYield
}

// MaxRelayStreamsPerNode exports maxRelayStreamsPerNode for tests.
const MaxRelayStreamsPerNode = maxRelayStreamsPerNode
