package importer

import (
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport/objstore"
)

// This file decides when an import repeats a request, and ends requests that are stalled.

const (
	// maxDownloadAttempts limits consecutive attempts without progress. The delays between the
	// attempts add up to about 4 minutes.
	maxDownloadAttempts = 15
	// maxConnectAttempts is the limit until the source has responded once, so that a mistyped address
	// fails quickly.
	maxConnectAttempts = 4
	firstRetryDelay    = time.Second
	maxRetryDelay      = 30 * time.Second
	maxRetryAfter      = 2 * time.Minute // longest delay that a server can request
	stallTimeout       = 30 * time.Second
)

// retryableError marks a download error as transient.
type retryableError struct {
	error
	retryAfter time.Duration // delay that the server requested
}

func (e retryableError) Unwrap() error { return e.error }

// isTransientDownloadError reports whether a later request may succeed after err.
func isTransientDownloadError(err error) bool {
	if errors.As(err, new(blockedAddrError)) || errors.As(err, new(redirectError)) || errors.As(err, new(*tls.CertificateVerificationError)) {
		return false
	}
	// A truncated S3 listing causes an XML syntax error.
	return errors.As(err, new(retryableError)) || errors.As(err, new(*url.Error)) || errors.As(err, new(*xml.SyntaxError)) || objstore.IsTransient(err)
}

// retrier holds the retry state that all requests of one import share.
type retrier struct {
	stallTimeout time.Duration
	sleep        func(context.Context, time.Duration) error
	responded    atomic.Bool // true after the first HTTP response
}

func newRetrier() *retrier { return &retrier{stallTimeout: stallTimeout, sleep: ctxtime.Sleep} }

// run calls attempt until it succeeds, with exponential backoff after transient errors. An attempt
// that reports progress resets the backoff and the number of attempts.
func (r *retrier) run(ctx context.Context, attempt func() (progressed bool, err error)) error {
	for failures := 1; ; failures++ {
		progressed, err := attempt()
		if err == nil || ctx.Err() != nil || !isTransientDownloadError(err) {
			return err
		}
		if progressed {
			failures = 1
		}
		if !r.responded.Load() && failures >= maxConnectAttempts {
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%s", fault.From(err).Fault.Message).Hint("check that the URL is correct and that the node can reach it")
		}
		if failures >= maxDownloadAttempts {
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the download made no progress in %d attempts: %s", failures, fault.From(err).Fault.Message).Hint("run the command again later")
		}
		delay := backoff.Delay(firstRetryDelay, maxRetryDelay, failures-1)
		delay -= rand.N(delay / 4) // Parallel requests should not retry at the same time.
		retryable, _ := errors.AsType[retryableError](err)
		if err := r.sleep(ctx, max(delay, min(retryable.retryAfter, maxRetryAfter))); err != nil {
			return err
		}
	}
}

// pacedTransport delays a transient error response for as long as its Retry-After header requests.
// The S3 client ignores that header in its own retries, and omits the header from its errors.
type pacedTransport struct {
	retrier *retrier
	next    http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (t pacedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(req)
	if err != nil || !objstore.IsTransientStatus(resp.StatusCode) {
		return resp, err
	}
	if delay := min(retryAfter(resp.Header), maxRetryAfter); delay > 0 {
		if err := t.retrier.sleep(req.Context(), delay); err != nil {
			resp.Body.Close()
			return nil, err
		}
	}
	return resp, nil
}

// watch returns a transport that cancels a request when no data arrives for r.stallTimeout. The
// cancellation closes the connection, so that the next attempt uses a new one.
func (r *retrier) watch(next http.RoundTripper) http.RoundTripper { return watchedTransport{r, next} }

type watchedTransport struct {
	retrier *retrier
	next    http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (t watchedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	timeout := t.retrier.stallTimeout
	ctx, cancel := context.WithCancelCause(req.Context())
	timer := time.AfterFunc(timeout, func() { cancel(fmt.Errorf("the server sent no data for %s", timeout)) })
	resp, err := t.next.RoundTrip(req.WithContext(ctx))
	timer.Stop()
	if err != nil {
		cancel(nil)
		return nil, err
	}
	t.retrier.responded.Store(true)
	resp.Body = &watchedBody{resp.Body, timer, timeout, cancel}
	return resp, nil
}

// watchedBody runs the stall timer only during Read, so that a slow disk is not a stall.
type watchedBody struct {
	body    io.ReadCloser
	timer   *time.Timer
	timeout time.Duration
	cancel  context.CancelCauseFunc
}

func (b *watchedBody) Read(p []byte) (int, error) {
	b.timer.Reset(b.timeout)
	n, err := b.body.Read(p)
	b.timer.Stop()
	if err != nil && !errors.Is(err, io.EOF) {
		err = retryableError{error: err}
	}
	return n, err
}

func (b *watchedBody) Close() error {
	defer b.cancel(nil)
	return b.body.Close()
}
