package transport

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// Certificate lifetimes.
const (
	NodeCertificateLifetime = 30 * 24 * time.Hour  // for servers and agents
	UserCertificateLifetime = 365 * 24 * time.Hour // for users
	tokenLoginLifetime      = time.Hour            // for programs, which can log in again with a token
	SSOLoginLifetime        = 12 * time.Hour       // for users who log in through SSO
)

// SSOLoginPrefix is the member ID prefix of users who log in through an identity provider. Each
// login has a unique ID and expires.
const SSOLoginPrefix = "login-"

// IsSSOLogin reports whether id belongs to an SSO login. Certificates for such an identity expire
// with the login, and renewal does not extend the expiry.
func IsSSOLogin(id Identity) bool {
	return id.Role == pb.MemberRole_MEMBER_ROLE_USER && strings.HasPrefix(id.MemberID, SSOLoginPrefix)
}

// CertificateLifetime returns the lifetime of certificates issued to id. A program that logs in
// with a token has the token's ID as its member ID.
func CertificateLifetime(id Identity) time.Duration {
	switch {
	case id.Role != pb.MemberRole_MEMBER_ROLE_USER:
		return NodeCertificateLifetime
	case strings.HasPrefix(id.MemberID, tokenIDPrefix):
		return tokenLoginLifetime
	case IsSSOLogin(id):
		return SSOLoginLifetime
	}
	return UserCertificateLifetime
}

const (
	renewFraction       = 0.67             // fraction of the lifetime after which renewal is due
	renewJitterFraction = 0.05             // fraction of the lifetime; spreads renewals of different members
	minRenewRetryDelay  = 15 * time.Second // initial delay between renewal attempts
	maxRenewRetryDelay  = time.Hour
	// minExpiredRetryDelay is the initial retry delay once the certificate has expired. The delay
	// is short because the member cannot work without a valid certificate.
	minExpiredRetryDelay  = time.Second
	maxExpiredRetryDelay  = time.Minute
	maxRenewCheckInterval = 10 * time.Second // longest sleep, so that clock changes are detected
	renewCallTimeout      = time.Minute
)

// RunCertificateRenewal renews the certificate after 62% to 72% of its lifetime, repeatedly, until
// ctx is done. A certificate that is not yet valid was issued with a wrong clock and is renewed
// immediately.
//
// renew sends a certificate signing request to the cluster and returns the new certificates. save
// writes the credentials to disk. Failures are logged and retried with exponential backoff. A
// renewal does not affect open connections.
func RunCertificateRenewal(ctx context.Context, creds *Credentials, renew func(ctx context.Context, csr []byte) ([]byte, error), save func() error, log *slog.Logger) {
	r := &certRenewer{creds: creds, renew: renew, save: save, log: log, minRetryDelay: minRenewRetryDelay, now: time.Now, jitter: rand.Float64()}
	r.run(ctx)
}

// RenewCertificateIfDue makes one renewal attempt if the certificate is due. A server can issue its
// own certificate, so it can call RenewCertificateIfDue before accepting connections.
func RenewCertificateIfDue(ctx context.Context, creds *Credentials, renew func(ctx context.Context, csr []byte) ([]byte, error), save func() error) error {
	r := &certRenewer{creds: creds, renew: renew, save: save, now: time.Now, jitter: 1}
	if r.timeUntilDue() > 0 {
		return nil
	}
	return r.renewAndSave(ctx)
}

type certRenewer struct {
	creds         *Credentials
	renew         func(ctx context.Context, csr []byte) ([]byte, error)
	save          func() error
	log           *slog.Logger
	minRetryDelay time.Duration
	now           func() time.Time
	jitter        float64 // between 0 and 1
	unsaved       bool    // true if the certificate in use has not been saved to disk
}

func (r *certRenewer) run(ctx context.Context) {
	var tried time.Time // time of the last attempt, on the monotonic clock
	var delay time.Duration
	for {
		wait := max(r.timeUntilDue(), delay-time.Since(tried))
		if wait <= 0 {
			err := r.renewAndSave(ctx)
			if err == nil {
				r.log.Info("certificate renewed", "until", r.creds.NotAfter())
			}
			// With clock skew, a new certificate can be due immediately. Back off in that case too,
			// to avoid a tight loop.
			if tried = time.Now(); err == nil && r.timeUntilDue() > 0 {
				delay = 0
			} else {
				delay = r.nextRetryDelay(delay)
			}
			if err != nil {
				r.logFailure(ctx, err, delay)
			}
			wait = delay
		}
		if ctxtime.Sleep(ctx, min(wait, maxRenewCheckInterval)) != nil {
			return
		}
	}
}

// timeUntilDue returns the time until renewal is due. The result is zero or negative if renewal is
// due now.
func (r *certRenewer) timeUntilDue() time.Duration {
	now := r.now()
	if r.unsaved || now.Before(r.creds.NotBefore()) {
		return 0
	}
	return renewalTime(r.creds.NotBefore(), r.creds.NotAfter(), r.jitter).Sub(now)
}

// nextRetryDelay returns the backoff delay that follows delay.
func (r *certRenewer) nextRetryDelay(delay time.Duration) time.Duration {
	initial, limit := r.minRetryDelay, maxRenewRetryDelay
	if r.isExpired() {
		initial, limit = min(initial, minExpiredRetryDelay), maxExpiredRetryDelay
	}
	return min(max(backoff.Delay(delay, limit, 1), initial), limit)
}

func (r *certRenewer) isExpired() bool { return !r.now().Before(r.creds.NotAfter()) }

func (r *certRenewer) logFailure(ctx context.Context, err error, delay time.Duration) {
	if ctx.Err() != nil {
		return
	}
	if r.isExpired() {
		r.log.Error("the certificate has expired and renewal failed; retrying. If the servers no longer recognize the certificate's key, restart this agent with a new token from llmos token create --role agent",
			"expired", r.creds.NotAfter(), "wait", delay, "error", err)
		return
	}
	r.log.Warn("failed to renew the certificate; retrying", "until", r.creds.NotAfter(), "wait", delay, "error", err)
}

func (r *certRenewer) renewAndSave(ctx context.Context) error {
	if !r.unsaved {
		if err := r.requestNewCertificate(ctx); err != nil {
			return err
		}
	}
	r.unsaved = true
	if err := r.save(); err != nil {
		return fmt.Errorf("save the renewed certificate: %w", err)
	}
	r.unsaved = false
	return nil
}

func (r *certRenewer) requestNewCertificate(ctx context.Context) error {
	csr, err := r.creds.CSR()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, renewCallTimeout)
	defer cancel()
	der, err := r.renew(ctx, csr)
	if err != nil {
		return fmt.Errorf("cannot get a new certificate: %w", err)
	}
	if certs, err := x509.ParseCertificates(der); err == nil && len(certs) > 0 && !r.now().Before(certs[0].NotAfter) && !r.isExpired() {
		return fmt.Errorf("the new certificate already expired on %s: the clock of this host or of the issuing server is wrong", certs[0].NotAfter.Format(time.DateTime))
	}
	return r.creds.ReplaceCertificates(der)
}

// renewalTime returns the time at which a certificate is due for renewal. jitter, between 0 and 1,
// spreads the renewals of different members.
func renewalTime(notBefore, notAfter time.Time, jitter float64) time.Time {
	life := float64(notAfter.Sub(notBefore))
	return notBefore.Add(time.Duration(life * (renewFraction + renewJitterFraction*(2*jitter-1))))
}
