package scheduler

import (
	"cmp"
	"slices"
	"sort"

	"llmos/server/scheduler/fairshare"
)

// This file adds tasks to running elastic jobs, from free capacity or from the borrowers of a quota.

const (
	// maxGrowthWaitMS limits how long capacity is kept for a job that waits for its victims to grow.
	maxGrowthWaitMS = 3_600_000
	// minPartialGrowth is the least growth factor that justifies a restart short of the target size.
	minPartialGrowth = 1.25
)

// pendingGrowth is a resize that waits for other attempts to stop. The job keeps running until then.
type pendingGrowth struct {
	epoch   uint64
	claim   Claim
	victims map[string]uint64 // epochs by job ID
}

// tryGrow moves attempt at toward the task counts in want, and reports whether the attempt grows.
// Outside its quota, the attempt may take free capacity only if idle is true.
func (sp *schedulingPass) tryGrow(at int, want []int32, idle bool, rotation *searchRotation) bool {
	run := &sp.snapshot.Running[at]
	target := sp.desiredSizeStep(run.Job)
	next := sort.Search(target+1, func(step int) bool {
		less, more := compareCounts(maxRoleCounts(run.Job.fixedAtSizeStep(step)), run.roleCounts(), run.Elastic)
		return more && !less
	})
	var partial *Claim
	if idle {
		if claim := sp.claimForGrowth(run, want); claim != nil {
			sp.addResize(at, claim)
			return true
		}
		if claim, step := sp.claimForPartialGrowth(run, next, target-1); claim != nil {
			partial, next = claim, step+1
		}
	}
	if s := sp.reclaimForGrowth(at, next, target, rotation); s != nil {
		sp.beginGrowth(at, s)
		return true
	}
	if partial != nil {
		sp.addResize(at, partial)
	}
	return partial != nil
}

// claimForPartialGrowth returns the claim for the largest size step, from low to high, that fits on
// free capacity. It returns nil if the growth would not be worth a restart.
func (sp *schedulingPass) claimForPartialGrowth(run *RunningAttempt, low, high int) (best *Claim, bestStep int) {
	for step := low; low <= high; step = (low + high + 1) / 2 {
		if claim := sp.claimForGrowth(run, maxRoleCounts(run.Job.fixedAtSizeStep(step))); claim != nil {
			best, bestStep, low = claim, step, step+1
		} else {
			high = step - 1
		}
	}
	if best == nil || float64(len(best.Slots)) < minPartialGrowth*float64(len(run.Slots)) {
		return nil, 0
	}
	return best, bestStep
}

// reclaimForGrowth returns the search for the largest size step, from low to high, that a quota
// covers. It returns nil if the attempt cannot grow.
func (sp *schedulingPass) reclaimForGrowth(at, low, high int, rotation *searchRotation) *preemptionSearch {
	run := &sp.snapshot.Running[at]
	key := searchKey{jobID: run.JobID}
	job, _, ok := sp.restrictToReservation(run.Job)
	if !ok || low > high || !sp.hasQuotas() || !rotation.hasTurn(key) {
		return nil
	}
	sp.adjustCharge(at, run.Demand(), -1)
	coveredSteps := sort.Search(high-low+1, func(i int) bool { return sp.guaranteedLevels(job.fixedAtSizeStep(low+i)) == 0 })
	sp.adjustCharge(at, run.Demand(), 1)
	if coveredSteps == 0 {
		return nil
	}
	p := sp.newPreemptor(job)
	p.leaving = []int{at}
	p.beginSearches()
	s := p.reclaimLargestSize(low, high)
	p.endSearches()
	largest := job.fixedAtSizeStep(low + coveredSteps - 1)
	if len(sp.yieldingClaims) > 0 && (s == nil || len(s.placement) < largest.minTaskCount()) {
		s = cmp.Or(sp.takeClaimsForGrowth(at, largest), s)
	}
	rotation.record(key, s != nil)
	return s
}

// beginGrowth evicts the victims of s for attempt at.
func (sp *schedulingPass) beginGrowth(at int, s *preemptionSearch) {
	s.addEvictions()
	g := pendingGrowth{epoch: sp.snapshot.Running[at].Epoch, victims: map[string]uint64{}}
	g.claim = Claim{Kind: ClaimResize, UntilMS: sp.snapshot.NowMS + maxGrowthWaitMS, Counts: maxRoleCounts(s.job), Slots: sp.toSlots(s.placement)}
	var nodes []int32
	for i := range s.placement {
		nodes = append(nodes, s.placement[i].node)
	}
	for _, i := range s.chosen {
		run := &sp.snapshot.Running[s.victims[i].run]
		g.victims[run.JobID] = run.Epoch
	}
	for _, i := range s.leaving {
		if run := &sp.snapshot.Running[i]; i != at && sp.runsOnAnyNode(run, nodes) {
			g.victims[run.JobID] = run.Epoch
		}
	}
	sp.advanceGrowth(at, g)
}

// continueGrowths advances the growths that earlier passes began.
func (sp *schedulingPass) continueGrowths() {
	growths := sp.snapshot.History.growths
	if len(growths) == 0 || !sp.hasQuotas() {
		return
	}
	for at := range sp.snapshot.Running {
		run := &sp.snapshot.Running[at]
		if g, ok := growths[run.JobID]; ok && g.epoch == run.Epoch && !sp.isStopping(run) && g.claim.UntilMS > sp.snapshot.NowMS {
			sp.advanceGrowth(at, g)
		}
	}
}

// advanceGrowth resizes attempt at if all victims have stopped, and otherwise keeps the capacity
// and the quota for it. It abandons g if a node has failed or an eviction was not applied.
func (sp *schedulingPass) advanceGrowth(at int, g pendingGrowth) {
	for i := range g.claim.Slots {
		node := sp.current.free.nodeIndex(g.claim.Slots[i].NodeID)
		if node < 0 || sp.current.free.specs[node].Status != NodeReady || sp.current.free.specs[node].Drained {
			return
		}
	}
	waits := false
	for i := range sp.snapshot.Running {
		victim := &sp.snapshot.Running[i]
		if epoch, ok := g.victims[victim.JobID]; ok && epoch == victim.Epoch {
			if !sp.isStopping(victim) {
				return
			}
			waits = true
		}
	}
	if !waits {
		sp.addResize(at, &g.claim)
		return
	}
	run := &sp.snapshot.Running[at]
	if sp.plan.History.growths == nil {
		sp.plan.History.growths = map[string]pendingGrowth{}
	}
	sp.plan.History.growths[run.JobID] = g
	sp.activateClaim(run.JobID, &g.claim, unknownTime)
	sp.adjustCharge(at, run.Demand(), -1)
	sp.adjustCharge(at, slotsDemand(g.claim.Slots), 1)
}

// claimForGrowth returns a claim on the attempt's current slots plus free capacity for the
// additional tasks. It returns nil if the larger gang does not fit or exceeds a quota.
func (sp *schedulingPass) claimForGrowth(run *RunningAttempt, want []int32) *Claim {
	job := run.Job.withCounts(want)
	if !sp.quotaAllowsGrowth(run, job.Demand(nil)) {
		return nil
	}
	own := &activeClaim{Claim: &Claim{Slots: run.Slots}}
	for i := range run.Slots {
		if part, ok := sp.current.free.resolveSlot(&run.Slots[i]); ok {
			own.parts, own.slots = append(own.parts, part), append(own.slots, i)
		}
	}
	sp.releaseClaim(own)
	undoMark := len(sp.current.free.undoLog)
	entries, ok := sp.placeOnClaim(&job, own, true)
	var need []nodeResources
	if ok {
		parts := sp.current.free.allocationsSince(undoMark)
		for _, at := range entries {
			need = append(need, parts[at-undoMark])
		}
		sp.current.free.rollback(undoMark)
	}
	sp.withholdClaim(own)
	if !ok {
		return nil
	}
	claim := &Claim{Counts: slices.Clone(want), Slots: sp.toSlots(need)}
	if !sp.quotaAllowsGrowth(run, slotsDemand(claim.Slots)) {
		return nil
	}
	return claim
}

// quotaAllowsGrowth reports whether quotas admit demand d in place of the attempt's current
// allocation.
func (sp *schedulingPass) quotaAllowsGrowth(run *RunningAttempt, d fairshare.Demand) bool {
	tree := sp.order.tree
	if tree == nil {
		return true
	}
	leaf := tree.LeafIndex(run.Queue)
	tree.RemoveAttempt(leaf, run.User, run.Demand())
	verdict := tree.CheckQuota(leaf, run.User, d, run.NoPreempt)
	tree.AddAttempt(leaf, run.User, run.Demand())
	return verdict.OK
}
