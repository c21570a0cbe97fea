package exec

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestStartLimiterBoundsConcurrentStarts checks that the limiter caps the number of concurrent task
// starts, and that an unresponsive shim does not hold its slot forever.
func TestStartLimiterBoundsConcurrentStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := make(startLimiter, 2)
		var taken atomic.Int32
		first := turns.Acquire()
		for range 4 {
			go func() { turns.Acquire(); taken.Add(1) }()
		}
		see := func(want int32, when string) {
			synctest.Wait()
			if got := taken.Load(); got != want {
				t.Errorf("%s: %d have had a turn, not %d", when, got, want)
			}
		}
		see(1, "at first")
		first()
		first()
		see(2, "after one has ended twice")
		<-time.After(startSlotTimeout)
		see(4, "after silence")
	})
}
