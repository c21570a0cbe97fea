package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWriteBatchDelayDependsOnExpectedWriters(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		why               string
		waited, has       int
		took, later, want time.Duration
	}{
		{"a writer alone comes back", 1, 1, 2 * ms, 0, 0},
		{"the plan for the job of a writer alone", 1, 0, 2 * ms, 0, 0},
		{"three of eight are back", 8, 3, ms, ms / 2, 3 * ms / 2},
		{"all eight are", 8, 8, 2 * ms, ms, 0},
		{"five have not come back in time", 8, 3, ms, 3 * ms, 0},
		{"the disk is slow", 8, 3, time.Second, 0, maxBatchDelay},
	} {
		var w batchWindow
		if got := w.remainingDelay(0, time.Time{}); got != 0 {
			t.Errorf("remainingDelay() for the first entry = %v, want 0", got)
		}
		for range c.waited + 1 {
			w.AddWaiter()
		}
		w.RemoveWaiter()
		now := time.Unix(1, 0)
		w.EntryCompleted(c.took, now)
		if got := w.remainingDelay(c.has, now.Add(c.later)); got != c.want {
			t.Errorf("%s: remainingDelay() = %v, want %v", c.why, got, c.want)
		}
	}
}

func TestBatchWindowCollectsWritesUntilDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w batchWindow
		for range 3 {
			w.AddWaiter()
		}
		start, queue, write := time.Now(), make(chan *int, 1), new(int)
		w.EntryCompleted(maxBatchDelay, start)
		time.AfterFunc(maxBatchDelay/2, func() { queue <- write })
		if got := nextInBatch(&w, 1, queue); got != write || time.Since(start) != maxBatchDelay/2 {
			t.Errorf("nextInBatch() = %v after %v, want the second write after %v", got, time.Since(start), maxBatchDelay/2)
		}
		if got := nextInBatch(&w, 2, queue); got != nil || time.Since(start) != maxBatchDelay {
			t.Errorf("nextInBatch() without a third write = %v after %v, want nil after %v", got, time.Since(start), maxBatchDelay)
		}
		queue <- write
		if nextInBatch(&w, 5, queue) != write {
			t.Error("nextInBatch() after the deadline did not return the queued write, want it in this batch")
		}
	})
}
