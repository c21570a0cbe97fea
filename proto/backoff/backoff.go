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

// A Backoff produces the delays of one retry loop: Initial, twice that, and so on up to Max.
type Backoff struct {
	Initial, Max time.Duration

	retries int
}

// Next returns the delay before the next retry.
func (b *Backoff) Next() time.Duration {
	delay := Delay(b.Initial, b.Max, b.retries)
	if delay < b.Max {
		b.retries++
	}
	return delay
}

// Reset makes Next start again from Initial.
func (b *Backoff) Reset() { b.retries = 0 }
