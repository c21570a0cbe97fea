package scheduler_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

// The tests in this file check properties over time. They generate a random cluster and apply one
// plan after another, with every job running exactly as long as predicted.

// minute is the granularity of generated times, in milliseconds.
const minute = int64(60_000)

// stopMS is the time that an attempt takes to stop, in milliseconds.
const stopMS = 5_000

// drawSimulatedCluster generates a small cluster without fractional GPU use.
func drawSimulatedCluster(t *rapid.T) *simulatedCluster {
	w := &simulatedCluster{running: map[string]startedAttempt{}}
	w.nowMS = 100 * minute
	w.policy.HoldAfterMS = -1
	for i := range rapid.IntRange(1, 4).Draw(t, "nodes") {
		w.nodes = append(w.nodes, drawWholeNode(t, fmt.Sprintf("n%d", i)))
	}
	return w
}

func drawWholeNode(t *rapid.T, id string) scheduler.Node {
	n := scheduler.Node{ID: id, CPU: 1000 * rapid.Int64Range(2, 8).Draw(t, "cpu"), Memory: 64 << 30, PortMin: 20000, PortMax: 20100}
	n.CPUFree, n.MemFree = n.CPU, n.Memory
	for d := range rapid.IntRange(1, 4).Draw(t, "devices") {
		n.Devices = append(n.Devices, scheduler.Device{ID: fmt.Sprintf("%s.%d", id, d), Model: "H100-80", Memory: 80 << 30,
			MemFree: 80 << 30, ShareFree: 1000, Available: true})
	}
	return n
}

// drawGang generates a job with one role and a random run time. If unknown is true, the job may run
// forever.
func (w *simulatedCluster) drawGang(t *rapid.T, unknown bool) scheduler.Job {
	w.submits++
	j := scheduler.Job{ID: fmt.Sprintf("j%02d", w.submits), Priority: 50, Submit: w.submits, Attempt: 1}
	j.Roles = []scheduler.Role{{Name: "w", Count: rapid.Int32Range(1, 3).Draw(t, "count"), Task: scheduler.TaskRequest{
		CPU: 1000 * rapid.Int64Range(0, 3).Draw(t, "cpu"), GPUs: rapid.Int32Range(0, 3).Draw(t, "gpus")}}}
	if !unknown || rapid.Bool().Draw(t, "known") {
		j.Q90 = minute * rapid.Int64Range(1, 30).Draw(t, "length")
	}
	return j
}

// scheduleAndCheckInvariants runs the scheduler and checks the invariants that every plan must satisfy.
func (w *simulatedCluster) scheduleAndCheckInvariants(t *rapid.T) *scheduler.Plan {
	s := w.snapshot()
	plan := scheduler.Schedule(s, w.policy)
	ledger := newReferenceLedger(s)
	for _, p := range plan.Placements {
		if err := ledger.recordPlacement(p); err != nil {
			t.Fatalf("at minute %d, Schedule() returned an invalid placement for job %s: %v", w.nowMS/minute, p.JobID, err)
		}
	}
	w.checkClaimsAreExclusive(t, plan)
	return plan
}

// applyPlan carries out the plan. Preempted attempts end stopMS later.
func (w *simulatedCluster) applyPlan(plan *scheduler.Plan) {
	for _, p := range plan.Placements {
		w.startAttempt(p)
	}
	w.applyEvictions(plan)
}

// attemptEndTime returns the time at which an attempt ends, or 0 if it never ends.
func (w *simulatedCluster) attemptEndTime(r startedAttempt) int64 {
	switch {
	case r.ending:
		return r.stopAt
	case r.job.Q90 > 0:
		return r.atMS + r.job.Q90
	}
	return 0
}

// advanceClock moves the clock to the next end of an attempt, but not past limit, and finishes the
// attempts that are due.
func (w *simulatedCluster) advanceClock(t *testing.T, limit int64) {
	next := limit
	for _, r := range w.running {
		if end := w.attemptEndTime(r); end > 0 {
			next = min(next, end)
		}
	}
	w.nowMS = next
	for id, r := range w.running {
		if end := w.attemptEndTime(r); end > 0 && end <= next {
			if r.ending {
				w.finishStoppingJob(t, id)
			} else {
				w.finishJob(t, id)
			}
		}
	}
}

// checkClaimsAreExclusive checks the devices that are set aside for pending jobs (claims). No device may be set
// aside twice, and no job may be placed on a device that is set aside for another job.
func (w *simulatedCluster) checkClaimsAreExclusive(t *rapid.T, plan *scheduler.Plan) {
	owners := map[string]string{}
	claim := func(owner string, c *scheduler.Claim) {
		if c == nil || c.UntilMS <= w.nowMS {
			return
		}
		for _, s := range c.Slots {
			for _, g := range s.Devices {
				if other, taken := owners[g.DeviceID]; taken && other != owner {
					t.Fatalf("at minute %d, device %s is claimed for both %s and %s, want one job", w.nowMS/minute, g.DeviceID, other, owner)
				}
				owners[g.DeviceID] = owner
			}
		}
	}
	placed := map[string]bool{}
	for _, p := range plan.Placements {
		placed[p.JobID] = true
	}
	for _, j := range w.pending {
		if !placed[j.ID] && !w.yieldsClaim(t, plan, &j) {
			claim(j.ID, j.Claim)
		}
	}
	for id, r := range w.running {
		claim(id, r.claim)
	}
	for _, c := range plan.Claims {
		claim(c.JobID, c.Claim)
	}
	for _, p := range plan.Placements {
		for _, task := range p.Tasks {
			for _, g := range task.Devices {
				if owner, taken := owners[g.DeviceID]; taken && owner != p.JobID {
					t.Fatalf("at minute %d, Schedule() placed job %s on device %s, want the device kept for its claimant %s", w.nowMS/minute, p.JobID, g.DeviceID, owner)
				}
			}
		}
	}
}

// yieldsClaim reports whether a plan cancels the claim of owner. The plan must then give capacity to a
// job that has a higher priority or is in another queue.
func (w *simulatedCluster) yieldsClaim(t *rapid.T, plan *scheduler.Plan, owner *scheduler.Job) bool {
	if !slices.Contains(plan.Claims, scheduler.ClaimUpdate{JobID: owner.ID}) {
		return false
	}
	isTaker := func(j scheduler.Job) bool {
		starts := slices.ContainsFunc(plan.Placements, func(p scheduler.Placement) bool { return p.JobID == j.ID })
		claims := slices.ContainsFunc(plan.Claims, func(c scheduler.ClaimUpdate) bool { return c.JobID == j.ID && c.Claim != nil })
		return (starts || claims) && (j.Priority > owner.Priority || j.Queue != owner.Queue)
	}
	if !slices.ContainsFunc(w.pending, isTaker) {
		t.Fatalf("at minute %d, Schedule() canceled the claim of %s, although no job outranks it", w.nowMS/minute, owner.ID)
	}
	return true
}

// runUntilJobStarts runs the cluster until the job starts, and returns the start time. It returns
// false if the job never starts.
func (w *simulatedCluster) runUntilJobStarts(t *testing.T, rt *rapid.T, id string) (startMS int64, started bool) {
	for range 200 {
		plan := w.scheduleAndCheckInvariants(rt)
		for _, p := range plan.Placements {
			if p.JobID == id {
				return w.nowMS, true
			}
		}
		w.applyPlan(plan)
		if len(w.running) == 0 {
			return 0, false
		}
		w.advanceClock(t, w.nowMS+1000*minute)
	}
	return 0, false
}

// cloneWithPending returns a copy of the cluster with only the pending jobs that keep accepts.
func (w *simulatedCluster) cloneWithPending(keep func(scheduler.Job) bool) *simulatedCluster {
	c := *w
	c.nodes, c.pending, c.running = slices.Clone(w.nodes), nil, map[string]startedAttempt{}
	maps.Copy(c.running, w.running)
	for _, j := range w.pending {
		if keep(j) {
			c.pending = append(c.pending, j)
		}
	}
	return &c
}

// startRandomJobs starts some random jobs, so that the test begins with a busy cluster.
func (w *simulatedCluster) startRandomJobs(t *rapid.T, unknown bool) {
	for range rapid.IntRange(0, 6).Draw(t, "running") {
		w.pending = append(w.pending, w.drawGang(t, unknown))
	}
	w.applyPlan(w.scheduleAndCheckInvariants(t))
	w.pending = nil
}

// TestBackfillNeverDelaysFirstPendingJob checks that, with exact predictions, the first pending job
// starts as early as it would with no jobs behind it.
func TestBackfillNeverDelaysFirstPendingJob(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		w.policy.Backfill = scheduler.BackfillPolicy(rapid.IntRange(0, 1).Draw(rt, "backfill"))
		w.startRandomJobs(rt, false)
		head := w.drawGang(rt, false)
		w.pending = append(w.pending, head)
		for range rapid.IntRange(1, 8).Draw(rt, "behind") {
			w.pending = append(w.pending, w.drawGang(rt, true))
		}
		alone := w.cloneWithPending(func(j scheduler.Job) bool { return j.ID == head.ID })
		want, ok := alone.runUntilJobStarts(t, rt, head.ID)
		if !ok {
			return // The job can never fit.
		}
		if got, ok := w.runUntilJobStarts(t, rt, head.ID); !ok || got > want {
			rt.Fatalf("the first pending job starts at minute %d (started = %v), want no later than minute %d as without backfill", got/minute, ok, want/minute)
		}
	})
}

// TestConservativeBackfillStartsJobsByPredictedTime checks that no job starts later than its
// expected start time, provided that all predictions are exact and no job starts early. A job can
// start early because the forecast counts an overlapping reservation in full, while the real
// placement may fit beside it. The test uses one node, because with several nodes a job may start
// on an unexpected node and delay the next job.
func TestConservativeBackfillStartsJobsByPredictedTime(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		w.nodes = w.nodes[:1]
		w.policy.Backfill = scheduler.BackfillConservative
		w.startRandomJobs(rt, false)
		for range rapid.IntRange(1, 6).Draw(rt, "pending") {
			w.pending = append(w.pending, w.drawGang(rt, false))
		}
		promised := map[string]int64{}
		for _, waiting := range w.scheduleAndCheckInvariants(rt).Pending {
			if waiting.StartMS > 0 {
				promised[waiting.JobID] = waiting.StartMS
			}
		}
		for len(promised) > 0 {
			plan := w.scheduleAndCheckInvariants(rt)
			early := false
			for _, p := range plan.Placements {
				early = early || w.nowMS < promised[p.JobID]
				delete(promised, p.JobID)
			}
			if early {
				return
			}
			for id, at := range promised {
				if at <= w.nowMS {
					rt.Fatalf("job %s is still pending, want it started by its predicted minute %d", id, at/minute)
				}
			}
			w.applyPlan(plan)
			w.advanceClock(t, w.nowMS+1000*minute)
		}
	})
}

func TestAddingNodeNeverDelaysFirstPendingJob(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := drawSimulatedCluster(rt)
		w.startRandomJobs(rt, false)
		head := w.drawGang(rt, false)
		w.pending = append(w.pending, head)
		for range rapid.IntRange(0, 4).Draw(rt, "behind") {
			w.pending = append(w.pending, w.drawGang(rt, true))
		}
		more := w.cloneWithPending(func(scheduler.Job) bool { return true })
		more.nodes = append(more.nodes, drawWholeNode(rt, rapid.SampledFrom([]string{"a", "z"}).Draw(rt, "id")))
		want, ok := w.runUntilJobStarts(t, rt, head.ID)
		if !ok {
			return
		}
		if got, ok := more.runUntilJobStarts(t, rt, head.ID); !ok || got > want {
			rt.Fatalf("with an additional node, the first pending job starts at minute %d (started = %v), want no later than minute %d", got/minute, ok, want/minute)
		}
	})
}
