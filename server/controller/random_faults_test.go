package controller_test

import (
	"fmt"
	"math/rand"
	"testing"

	"llmos/fsm/state"
)

// TestInvariantsHoldUnderRandomFaults simulates small clusters with random faults. No task may
// start twice, no device may be used by two running tasks, and the state invariants must hold.
// After the faults stop, every job must finish and every allocation must be released.
func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	seeds := 25
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { simulateJobsWithFaults(t, int64(seed)) })
	}
}

func simulateJobsWithFaults(t *testing.T, seed int64) {
	w := &clusterSimulation{testController: newTestController(t), random: rand.New(rand.NewSource(seed)), started: map[string]bool{}}
	for i := range 3 {
		w.agents = append(w.agents, &fakeAgent{node: fmt.Sprintf("n-%d", i), tasks: map[string]*fakeTask{}})
	}
	submits := 0
	for i := range 4000 {
		if i%200 == 0 {
			submits++
			w.mustApply(submitCommand(t, []string{fmt.Sprintf("job%d", submits), fmt.Sprintf("count=%d", 1+w.random.Intn(3)),
				fmt.Sprintf("gpus=%d", w.random.Intn(3)), "retries=100", "lost=10000"}))
		}
		w.runRandomEvent()
		if i%50 == 0 {
			if err := state.CheckInvariants(w.log.State()); err != nil {
				t.Fatalf("step %d: CheckInvariants() = %v, want nil", i, err)
			}
			if err := w.loop.CheckViewMatchesState(); err != nil {
				t.Fatalf("step %d: the scheduler view differs from a rebuilt view: %v", i, err)
			}
		}
	}
	w.faultsStopped = true
	for i := 0; w.hasUnfinishedJobs() || !w.allResourcesReleased(); i++ {
		w.runRandomEvent()
		if i > 60_000 {
			t.Fatalf("jobs or allocations remain 60,000 steps after the last fault, want none:\n%s%s", formatState(w.log.State()), w.formatAgents())
		}
	}
	if err := state.CheckInvariants(w.log.State()); err != nil {
		t.Fatal(err)
	}
	if len(w.started) == 0 {
		t.Fatal("the simulation started no task, want at least one")
	}
}

func (w *clusterSimulation) hasUnfinishedJobs() bool {
	for range w.log.State().UnfinishedJobs() {
		return true
	}
	return false
}

// allResourcesReleased reports whether the ledger has no allocations and every agent has forgotten its
// tasks.
func (w *clusterSimulation) allResourcesReleased() bool {
	for range w.log.State().Allocations() {
		return false
	}
	for _, a := range w.agents {
		if len(a.tasks) > 0 {
			return false
		}
	}
	return true
}

func (w *clusterSimulation) formatAgents() string {
	out := fmt.Sprintf("in flight: %d, now %s\n", len(w.inFlight), w.now)
	for _, a := range w.agents {
		out += fmt.Sprintf("agent %s session %d inbox %d outbox %d unacked %d:", a.node, a.session, len(a.inbox), len(a.outbox), len(a.unacked))
		for id, task := range a.tasks {
			out += fmt.Sprintf(" %s=%s", id, shortStateName(task.state))
		}
		out += "\n"
	}
	return out
}
