package simulate

import (
	"slices"
	"testing"
	"time"
)

// TestGangRestartsAfterEveryHostFailure injects more failures than a job without progress may have.
// Each new attempt must avoid the host that failed.
func TestGangRestartsAfterEveryHostFailure(t *testing.T) {
	g, err := NewGangSimulation(t.Context(), 4, 8)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 120 {
		if err := g.RunFor(t.Context(), 3*time.Hour); err != nil {
			t.Fatal(err)
		}
		before := g.sim.now
		if err := g.InjectDeviceFailure(t.Context(), i); err != nil {
			t.Fatal(err)
		}
		r := g.sim.stats.liveAttempts[g.sim.jobs[0]]
		if r.epoch != uint64(i+2) || g.sim.now-before > time.Second || slices.ContainsFunc(r.tasks, func(x placedTask) bool { return x.agent == g.failedAgent }) {
			t.Fatalf("after failure %d, attempt %d started %v later on %v, want the next attempt within a second and away from the failed host", i+1, r.epoch, g.sim.now-before, r.tasks)
		}
	}
}
