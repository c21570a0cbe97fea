package scheduler_test

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// TestJobIdenticalToBlockedJobAlsoStaysPending checks that after a pass that changes nothing,
// another pass does nothing for new jobs that are identical to a pending job. The controller relies
// on this property to skip such passes.
func TestJobIdenticalToBlockedJobAlsoStaysPending(t *testing.T) {
	quiet := 0
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		leaves := []string{"a", "b"}
		if rapid.Bool().Draw(rt, "queues") {
			leaves = w.drawQueues(rt)
		}
		w.policy.Order = scheduler.OrderPolicy(rapid.IntRange(0, 2).Draw(rt, "order"))
		w.policy.Backfill = scheduler.BackfillPolicy(rapid.IntRange(0, 2).Draw(rt, "backfill"))
		for range rapid.IntRange(1, 12).Draw(rt, "steps") {
			for range rapid.IntRange(0, 4).Draw(rt, "submitted") {
				w.pending = append(w.pending, w.drawSubmission(rt, leaves))
			}
			plan := w.scheduleAndCheckInvariants(rt)
			if !plan.HasChanges() && !plan.PreemptionLimited && !plan.Truncated && len(plan.Pending) > 0 {
				quiet++
				s := w.snapshot()
				for i := range rapid.IntRange(1, 3).Draw(rt, "twins") {
					twin := w.pending[rapid.IntRange(0, len(w.pending)-1).Draw(rt, "of")]
					if twin.Claim != nil || twin.Roles[0].Min > 0 {
						continue
					}
					twin.ID, twin.Submit, twin.Ordinal, twin.WaitedMS, twin.Attempt = "twin-"+twin.ID, 1<<40+uint64(i), 0, 0, 1
					s.Pending = append(s.Pending, twin)
				}
				checkTwinJobsStayPending(rt, scheduler.Schedule(s, w.policy))
			}
			w.applyPlan(plan)
			w.advanceClock(t, w.nowMS+rapid.Int64Range(1, 5).Draw(rt, "minutes")*minute)
		}
	})
	if quiet == 0 {
		t.Error("every scheduling pass changed something, want at least one idle pass to test")
	}
}

// checkTwinJobsStayPending fails the test if the plan does anything for a job whose ID starts with
// "twin-". The plan may act on other jobs, because the new jobs can change which jobs get reserved
// capacity.
func checkTwinJobsStayPending(t *rapid.T, plan *scheduler.Plan) {
	twin := func(id string) bool { return strings.HasPrefix(id, "twin-") }
	for _, p := range plan.Placements {
		if twin(p.JobID) {
			t.Fatalf("Schedule() placed job %s, want it pending like the identical blocked job", p.JobID)
		}
	}
	for _, e := range plan.Evictions {
		if twin(e.For) {
			t.Fatalf("Schedule() evicts job %s for job %s, want no eviction for a copy of a blocked job", e.JobID, e.For)
		}
	}
	for _, n := range plan.Claims {
		if twin(n.JobID) {
			t.Fatalf("Schedule() claims capacity for job %s, want no claim for a copy of a blocked job", n.JobID)
		}
	}
}
