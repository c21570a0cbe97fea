package client

import (
	"context"
	"time"
)

// WithRequestIDs sets the generator of idempotency keys for job submissions. Each key must be
// unique. The default is 32 random hex digits.
func WithRequestIDs(newID func() string) Option { return func(t *options) { t.newID = newID } }

// WithJitter sets the random source for backoff jitter. jitter must return values in [0, 1).
func WithJitter(jitter func() float64) Option { return func(t *options) { t.jitter = jitter } }

// WithSleep sets the function that waits during a backoff. sleep must return early when ctx is
// done.
func WithSleep(sleep func(ctx context.Context, d time.Duration)) Option {
	return func(t *options) { t.sleep = sleep }
}

// WithLimits sets the timeouts for connecting to one server and for one try of a unary call. After
// a timeout, the client tries the next server. A zero value keeps the default.
func WithLimits(connect, attempt time.Duration) Option {
	return func(t *options) {
		if connect > 0 {
			t.connectTimeout = connect
		}
		if attempt > 0 {
			t.attemptTimeout = attempt
		}
	}
}
