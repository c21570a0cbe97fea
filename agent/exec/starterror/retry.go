package starterror

import (
	"context"
	"time"

	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// Bounds of the exponential backoff between attempts.
const (
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 5 * time.Second
)

// Retry calls attempt with exponential backoff while the error is transient, and returns the last
// error. Retry gives up after the error's Class.RetryTimeout, or after timeout if timeout is
// positive.
//
// Retry calls onWait with the effective timeout before each delay. If there was any delay, Retry
// also calls onWait with a timeout of 0 before returning.
func Retry(ctx context.Context, timeout time.Duration, onWait func(v Class, timeout time.Duration), attempt func() error) error {
	start, waited := time.Now(), false
	retry := backoff.New(minRetryDelay, maxRetryDelay)
	for {
		err := attempt()
		v := Classify(err)
		limit := v.RetryTimeout()
		if limit > 0 && timeout > 0 {
			limit = timeout
		}
		if err == nil || ctx.Err() != nil || time.Since(start) >= limit {
			if waited {
				onWait(v, 0)
			}
			return err
		}
		waited = true
		onWait(v, limit)
		_ = ctxtime.Sleep(ctx, retry.Next())
	}
}
