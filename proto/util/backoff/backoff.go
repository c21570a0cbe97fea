// Package backoff computes exponentially growing delays between retries. It does not sleep and adds
// no jitter, so pure packages can use it.
package backoff

import "time"

// Delay returns initial doubled n times, but at most limit. A negative n counts as 0. The unit is
// the caller's: T can be a time.Duration, milliseconds or a multiplier.
func Delay[T ~int | ~int64](initial, limit T, n int) T {
	delay := initial
	for ; n > 0 && 0 < delay && delay < limit; n-- {
		if delay > limit/2 {
			return limit
		}
		delay *= 2
	}
	return min(delay, limit)
}

// A Backoff produces the delays of one retry loop.
type Backoff struct {
	initial, limit time.Duration
	retries        int
}

// New returns a Backoff whose delays start at initial and double up to limit.
func New(initial, limit time.Duration) Backoff { return Backoff{initial: initial, limit: limit} }

// Next returns the delay before the next retry.
func (b *Backoff) Next() time.Duration {
	delay := Delay(b.initial, b.limit, b.retries)
	if delay < b.limit {
		b.retries++
	}
	return delay
}

// Reset makes Next start again from the initial delay.
func (b *Backoff) Reset() { b.retries = 0 }
