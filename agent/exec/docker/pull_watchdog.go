package docker

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"llmos/agent/exec/starterror"
)

// Limits on the time that an image pull may go without progress.
const (
	// PullStallTimeout applies while progress would be visible. A runtime does not always detect a
	// stalled registry connection.
	PullStallTimeout = 3 * time.Minute
	// PullSilenceTimeout applies while a healthy pull may report nothing, for example because the
	// pull is queued behind other pulls.
	PullSilenceTimeout = time.Hour
)

// PullWatchdog cancels an image pull that makes no progress. It is safe for concurrent use.
type PullWatchdog struct {
	timer   *time.Timer
	cancel  context.CancelFunc
	timeout atomic.Int64 // the current timeout, as a time.Duration
	expired atomic.Int64 // the timeout that expired, or 0
}

// NewPullWatchdog returns a context for a pull. The context is canceled unless Extend is called
// within timeout. The caller must call Finish.
func NewPullWatchdog(ctx context.Context, timeout time.Duration) (context.Context, *PullWatchdog) {
	w := &PullWatchdog{}
	ctx, w.cancel = context.WithCancel(ctx)
	w.timeout.Store(int64(timeout))
	w.timer = time.AfterFunc(timeout, func() {
		w.expired.Store(w.timeout.Load())
		w.cancel()
	})
	return ctx, w
}

// Extend records progress, and allows timeout until the next progress.
func (w *PullWatchdog) Extend(timeout time.Duration) {
	w.timeout.Store(int64(timeout))
	w.timer.Reset(timeout)
}

// Finish stops the watchdog and returns err, the result of the pull. If the watchdog ended the
// pull, Finish returns a transient registry error instead.
func (w *PullWatchdog) Finish(err error) error {
	w.timer.Stop()
	w.cancel()
	if expired := time.Duration(w.expired.Load()); err != nil && expired > 0 {
		return starterror.Wrap(starterror.Registry, true, fmt.Errorf("the image pull has made no progress for %s", expired))
	}
	return err
}
