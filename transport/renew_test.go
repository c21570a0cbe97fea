package transport_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"llmos/transport"
)

func TestCertificateRenewalIsDueNearTwoThirdsOfLifetime(t *testing.T) {
	from := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	to := from.Add(100 * time.Hour)
	for _, c := range []struct {
		jitter float64
		after  time.Duration
	}{{0, 62 * time.Hour}, {0.5, 67 * time.Hour}, {1, 72 * time.Hour}} {
		got := transport.RenewalTime(from, to, c.jitter).Sub(from)
		if d := got - c.after; d < -time.Second || d > time.Second {
			t.Errorf("renewalTime() with jitter %v is %s after issuance, want %s", c.jitter, got, c.after)
		}
	}
}

// TestCertificateRenewalRetriesAfterRequestOrSaveFails checks that renewal retries after cluster
// errors and disk errors. After a disk error, it must save the same certificate again instead of
// requesting another.
func TestCertificateRenewalRetriesAfterRequestOrSaveFails(t *testing.T) {
	authority := newCA(t, testClusterID)
	creds := newMemberCredentialsAt(t, authority, agentRole, "n-1", time.Now().Add(-50*time.Minute), time.Hour)
	old := creds.NotAfter()
	tried, saved := 0, 0
	renew := func(_ context.Context, csr []byte) ([]byte, error) {
		tried++
		switch tried {
		case 1:
			return nil, errors.New("no leader")
		case 2:
			return []byte("garbage"), nil
		}
		return authority.IssueCertificate(csr, creds.Identity(), nil, 24*time.Hour, time.Now())
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	save := func() error {
		if saved++; saved == 1 {
			return errors.New("disk full")
		}
		cancel()
		return nil
	}
	transport.RunCertificateRenewalWithClock(ctx, time.Millisecond, time.Now, creds, renew, save, newDiscardLogger())
	if tried != 3 || saved != 2 {
		t.Errorf("the renewer made %d requests and %d saves, want 3 and 2", tried, saved)
	}
	if !creds.NotAfter().After(old) {
		t.Errorf("the certificate expires at %s after renewal, want later than %s", creds.NotAfter(), old)
	}
}

func TestFreshCertificateIsNotRenewed(t *testing.T) {
	creds := newMemberCredentials(t, newCA(t, testClusterID), agentRole, "n-1")
	ctx, cancel := context.WithCancel(context.Background())
	looked := make(chan struct{})
	now := func() time.Time {
		select {
		case <-looked:
		default:
			close(looked)
		}
		return time.Now()
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		transport.RunCertificateRenewalWithClock(ctx, time.Millisecond, now, creds, func(context.Context, []byte) ([]byte, error) {
			t.Error("the renewer requested a new certificate while the current one is fresh, want no request")
			return nil, errors.New("too early")
		}, func() error { return nil }, newDiscardLogger())
	}()
	<-looked
	cancel()
	<-done
}

// TestCertificateRenewalRecoversFromClockSkew checks that a certificate that is not yet valid is
// replaced immediately, and that an expired certificate never replaces a valid one.
func TestCertificateRenewalRecoversFromClockSkew(t *testing.T) {
	authority := newCA(t, testClusterID)
	for name, c := range map[string]struct {
		made    time.Duration // issue time, relative to now
		answers []time.Duration
	}{
		"made two months ahead":           {60 * 24 * time.Hour, []time.Duration{0}},
		"the first server's clock is off": {-50 * time.Minute, []time.Duration{-48 * time.Hour, 0}},
	} {
		creds := newMemberCredentialsAt(t, authority, agentRole, "n-1", time.Now().Add(c.made), time.Hour)
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		tried := 0
		transport.RunCertificateRenewalWithClock(ctx, time.Millisecond, time.Now, creds, func(_ context.Context, csr []byte) ([]byte, error) {
			if tried++; tried > len(c.answers) {
				return nil, errors.New("it was renewed already")
			}
			return authority.IssueCertificate(csr, creds.Identity(), nil, time.Hour, time.Now().Add(c.answers[tried-1]))
		}, func() error { cancel(); return nil }, newDiscardLogger())
		if now := time.Now(); tried != len(c.answers) || now.Before(creds.NotBefore()) || now.After(creds.NotAfter()) {
			t.Errorf("%s: after %d renewal requests the certificate is valid from %s to %s, want a currently valid certificate after %d requests", name, tried, creds.NotBefore(), creds.NotAfter(), len(c.answers))
		}
		cancel()
	}
}
