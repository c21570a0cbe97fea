// Package ctxtime provides a sleep that a context can cancel.
package ctxtime

import (
	"context"
	"time"
)

// Sleep blocks until d has elapsed or ctx is done, and then returns ctx.Err().
// A nil result therefore means that the full duration elapsed and ctx is still active.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}
