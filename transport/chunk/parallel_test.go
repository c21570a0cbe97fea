package chunk

import (
	"runtime"
	"sync/atomic"
	"testing"
)

func TestWorkerCountsFollowCores(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, c := range []struct{ own, idle, usable, scaled int }{
		{1, 1, 1, 4}, {2, -3, 2, 4}, {8, 100, 8, 4}, {128, 100, 100, 32}, {128, 0, 8, 32}, {256, 0, 16, 32},
	} {
		if got := usableCores(c.own, c.idle); got != c.usable {
			t.Errorf("usableCores(%d, %d) = %d, want %d", c.own, c.idle, got, c.usable)
		}
		runtime.GOMAXPROCS(c.own)
		if got := ScaleWorkers(4); got != c.scaled {
			t.Errorf("ScaleWorkers(4) = %d on %d cores, want %d", got, c.own, c.scaled)
		}
	}
}

func TestNestedLoopsShareCores(t *testing.T) {
	var running, calls atomic.Int32
	err := ForEachParallel(t.Context(), 16, func(int, []byte) error {
		return ForEachParallel(t.Context(), 64, func(int, []byte) error {
			defer running.Add(-1)
			if n := int(running.Add(1)); n > runtime.GOMAXPROCS(0) {
				t.Errorf("%d workers are running, want at most one for each core", n)
			}
			runtime.Gosched()
			calls.Add(1)
			return nil
		})
	})
	if err != nil || calls.Load() != 16*64 {
		t.Errorf("ForEachParallel() = %v after %d calls, want nil after %d", err, calls.Load(), 16*64)
	}
}
