package server

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"llmos/fsm/state"
)

// TestSlowInvariantCheckDoesNotBlockStatus checks that callers get the last known result while a
// slow check runs, because the web console polls the cluster status constantly.
func TestSlowInvariantCheckDoesNotBlockStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks atomic.Int32
		c := invariantChecker{check: func(*state.State) error {
			checks.Add(1)
			time.Sleep(5 * time.Second) // The sleep uses synctest's fake clock.
			return errors.New("a device is held twice")
		}}
		ask := func(s *state.State) (said string, elapsed time.Duration) {
			asked := time.Now()
			return c.Check(s), time.Since(asked)
		}
		first := &state.State{}
		if said, elapsed := ask(first); said != "" || elapsed != firstInvariantCheckTimeout {
			t.Errorf("before anything is known it says %q after %v", said, elapsed)
		}
		if said, elapsed := ask(first); said != "a device is held twice" || elapsed > 5*time.Second-firstInvariantCheckTimeout {
			t.Errorf("of the first state it says %q after %v", said, elapsed)
		}
		time.Sleep(invariantCheckBackoffFactor * 5 * time.Second)
		if said, elapsed := ask(&state.State{}); said != "a device is held twice" || elapsed != invariantCheckTimeout || checks.Load() != 2 {
			t.Errorf("while the second of %d checks goes on it says %q after %v", checks.Load(), said, elapsed)
		}
		time.Sleep(5 * time.Second)
	})
}
