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
		checkAdmitted := func(want int32, when string) {
			synctest.Wait()
			if got := taken.Load(); got != want {
				t.Errorf("%s: the limiter admitted %d starts, want %d", when, got, want)
			}
		}
		checkAdmitted(1, "at first")
		first()
		first()
		checkAdmitted(2, "after one has ended twice")
		<-time.After(startSlotTimeout)
		checkAdmitted(4, "after silence")
	})
}
