// Package wait lets a test wait for a condition or for a value on a channel.
//
// All waits share one generous timeout. A passing test never reaches the timeout, so a shorter
// timeout would only make tests fail on a busy machine.
package wait

import (
	"context"
	"errors"
	"fmt"
	"time"

	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// Timeout limits every wait that takes a TB.
const Timeout = 2 * time.Minute

// The poll interval starts short for conditions in the same process. It grows, because other
// conditions run a command or send a request.
const (
	minPollInterval = time.Millisecond
	maxPollInterval = 100 * time.Millisecond
)

// TB is the part of testing.TB that this package uses. *rapid.T also implements TB.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
}

// For polls done until done returns true. The noun phrase what completes the failure text
// "timed out waiting for".
func For(t TB, what string, done func() bool) {
	t.Helper()
	err := pollWithTimeout(func() error {
		if !done() {
			return errNotDone
		}
		return nil
	})
	if err != nil {
		t.Fatalf("timed out after %s waiting for %s", Timeout, what)
	}
}

var errNotDone = errors.New("not done")

// NoError polls check until check returns nil. After the timeout or a Permanent error, the test
// fails with the last error, which should state the result and the expectation.
func NoError(t TB, check func() error) {
	t.Helper()
	if err := pollWithTimeout(check); err != nil {
		t.Fatalf("%v", err)
	}
}

func pollWithTimeout(check func() error) error {
	// The test's context would be canceled during cleanup, where tests also wait.
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	return Poll(ctx, check)
}

// Poll calls check until check returns nil or a Permanent error, or until ctx is done. It returns
// the last error. Poll serves programs that are not tests, such as benchmarks.
func Poll(ctx context.Context, check func() error) error {
	for attempt := 0; ; attempt++ {
		err := check()
		if err == nil {
			return nil
		}
		if permanent, ok := errors.AsType[permanentError](err); ok {
			return permanent.error
		}
		if ctxErr := ctxtime.Sleep(ctx, backoff.Delay(minPollInterval, maxPollInterval, attempt)); ctxErr != nil {
			return fmt.Errorf("%w (stopped waiting: %w)", err, ctxErr)
		}
	}
}

// Permanent wraps an error that waiting cannot fix, so that Poll and NoError stop immediately.
func Permanent(err error) error { return permanentError{err} }

type permanentError struct{ error }

// Receive returns the first value from ch that satisfies match, and discards earlier values. A nil
// match accepts any value. The test fails if ch is closed first.
func Receive[T any](t TB, what string, ch <-chan T, match func(T) bool) T {
	t.Helper()
	timeout := time.NewTimer(Timeout)
	defer timeout.Stop()
	var last T
	for {
		select {
		case value, open := <-ch:
			if !open {
				t.Fatalf("the channel closed while waiting for %s; last value: %+v", what, last)
				return last
			}
			if match == nil || match(value) {
				return value
			}
			last = value
		case <-timeout.C:
			t.Fatalf("timed out after %s waiting for %s; last value: %+v", Timeout, what, last)
			return last
		}
	}
}
