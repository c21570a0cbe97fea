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
		check := func(s *state.State) (violation string, elapsed time.Duration) {
			asked := time.Now()
			return c.Check(s), time.Since(asked)
		}
		first := &state.State{}
		if violation, elapsed := check(first); violation != "" || elapsed != firstInvariantCheckTimeout {
			t.Errorf("first Check() = %q after %v, want no result after %v", violation, elapsed, firstInvariantCheckTimeout)
		}
		if violation, elapsed := check(first); violation != "a device is held twice" || elapsed > 5*time.Second-firstInvariantCheckTimeout {
			t.Errorf("second Check() = %q after %v, want the violation as soon as the first check ends", violation, elapsed)
		}
		time.Sleep(invariantCheckBackoffFactor * 5 * time.Second)
		if violation, elapsed := check(&state.State{}); violation != "a device is held twice" || elapsed != invariantCheckTimeout || checks.Load() != 2 {
			t.Errorf("Check() of a new state = %q after %v with %d checks started, want the previous violation after %v with 2 checks", violation, elapsed, checks.Load(), invariantCheckTimeout)
		}
		time.Sleep(5 * time.Second)
	})
}
