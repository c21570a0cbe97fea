package scheduler

import (
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
	"llmos/server/scheduler/fairshare"
)

// This file decides when a pass searches for victims, and adds the result to the plan.

// Limits on the victim searches of one pass.
const (
	maxPreemptionSearches = 8       // jobs for which victims are searched
	maxVictimScans        = 100_000 // attempts scanned; the first search may exceed this
)

// tryPreempt searches for attempts to stop so that job i, which is blocked for the given reason,
// can start. It adds the evictions and the job's claim to the plan. It returns the number of
// victims, at least 1, or 0 if no claim was made.
func (sp *schedulingPass) tryPreempt(i int, reason blockReason) int {
	job := &sp.jobs[i]
	if len(sp.snapshot.Running) == 0 || !sp.mayPreemptFor(job, reason) {
		return 0
	}
	hasOwnVictims := sp.isStarved(job) || sp.backfilledFor[job.ID]
	if !hasOwnVictims && len(sp.failedPreemptions) > 0 && sp.isPreemptionKnownToFail(i, sp.failedPreemptions) {
		return 0
	}
	var s *preemptionSearch
	mayScan := sp.victimScans == 0 || sp.victimScans+len(sp.snapshot.Running) <= maxVictimScans
	if hasOwnVictims || mayScan && sp.preemptionSearches < maxPreemptionSearches {
		s = sp.findVictimsToStart(job)
	} else {
		sp.plan.PreemptionLimited = true
		s = sp.findVictimsInRotation(job)
	}
	if s == nil {
		return 0
	}
	// A job that needs no victim of its own still claims its part of a preemption in progress.
	// Otherwise, all later jobs would count on the same capacity.
	if len(s.chosen) == 0 && (len(s.leaving) == 0 || len(sp.claimList) == 0 && job.Claim == nil) {
		return 0
	}
	return s.evictAndClaim(i)
}

// mayPreemptFor reports whether a job that is blocked for the given reason may search for victims.
func (sp *schedulingPass) mayPreemptFor(job *Job, reason blockReason) bool {
	if sp.policy.NoPreempt || sp.claims[job.ID] != nil {
		return false
	}
	switch reason.verdict.Cause {
	case fairshare.CauseNone, fairshare.CauseQuota, fairshare.CauseLent, fairshare.CauseGuarantee:
		return reason.kind == blockedByCapacity || reason.kind == blockedByQuota
	}
	return false // job count limits and user limits never cause preemption
}

// evictAndClaim adds the result of the search for job i to the plan. It returns the number of victims,
// but at least 1.
func (s *preemptionSearch) evictAndClaim(i int) int {
	victims := max(1, s.addEvictions())
	s.claimForJob(i, fmt.Sprintf("%s being preempted for this job", humanize.JobCountWithVerb(victims)))
	return victims
}

// findVictimsInRotation is like findVictimsToStart for a pass that has reached its limits. Only jobs
// within their quota still search, so the failed searches of other jobs cannot block a quota.
func (sp *schedulingPass) findVictimsInRotation(job *Job) *preemptionSearch {
	passFollows := len(sp.plan.Claims) > 0
	if passFollows || sp.startRotation.left == 0 || sp.guaranteedLevels(job) == 0 {
		return nil
	}
	key := sp.searchKeyOf(job)
	if !sp.startRotation.hasTurn(key) {
		return nil
	}
	s := sp.findVictimsToStart(job)
	sp.startRotation.record(key, s != nil)
	return s
}

// findVictimsToStart returns the successful search for a pending job, or nil. An elastic job may
// preempt for its minimum size, and may reclaim for a larger size.
func (sp *schedulingPass) findVictimsToStart(job *Job) *preemptionSearch {
	inside, _, ok := sp.restrictToReservation(job)
	if !ok {
		return nil
	}
	sp.victimScans += len(sp.snapshot.Running)
	p := sp.newPreemptor(inside)
	p.inheritsVictims = job.Claim != nil && job.Claim.UntilMS > sp.snapshot.NowMS // this pass has canceled the claim
	p.beginSearches()
	defer p.endSearches()
	s := p.findVictims(inside.fixedAtSizeStep(0))
	if p.builtTrial {
		sp.preemptionSearches++
	}
	if s == nil {
		p.recordFailure(job)
		return nil
	}
	if larger := p.reclaimLargestSize(1, sp.desiredSizeStep(job)); larger != nil {
		return larger
	}
	return s
}

// addEvictions adds one eviction to the plan for each attempt among the chosen victims, and returns
// the number of evictions.
func (s *preemptionSearch) addEvictions() int {
	var merged []preemptionVictim
	for _, i := range s.chosen { // the entries of one attempt are adjacent
		v := s.victims[i]
		if last := len(merged) - 1; last >= 0 && merged[last].run == v.run {
			merged[last].lostRanks = slices.Concat(merged[last].lostRanks, v.lostRanks)
		} else {
			merged = append(merged, v)
		}
	}
	stopping := make([]int, len(merged))
	for i := range merged {
		stopping[i] = merged[i].run
		s.addEviction(&merged[i], s.job)
	}
	s.markStopping(stopping...)
	return len(merged)
}

// claimForJob adds the claim of pending job i to the plan, withholds the resources and charges the
// job's queue.
func (s *preemptionSearch) claimForJob(i int, reason string) {
	job := &s.jobs[i]
	claim := &Claim{Kind: ClaimPreempt, UntilMS: s.snapshot.NowMS + s.policy.ClaimMS, Slots: s.toSlots(s.placement)}
	if job.isElastic() {
		claim.Counts = maxRoleCounts(s.job)
	}
	s.plan.Claims = append(s.plan.Claims, ClaimUpdate{JobID: job.ID, Claim: claim, Reason: reason})
	c := s.activateClaim(job.ID, claim, expectedDurationMS(job))
	if s.order.tree != nil {
		c.charged, c.leaf, c.user, c.demand = true, s.leaf, job.User, slotsDemand(claim.Slots)
		s.order.recordPlacement(i, c.demand)
		s.order.tree.AdjustPromised(c.demand, false)
	}
	s.failedPreemptions = s.failedPreemptions[:0] // the victims may release more than the job takes
}

// addEviction adds the eviction of v to the plan. A victim that shrinks also gets a claim on its
// remaining slots.
func (s *preemptionSearch) addEviction(v *preemptionVictim, job *Job) {
	run := &s.snapshot.Running[v.run]
	e := Eviction{JobID: run.JobID, Epoch: run.Epoch, Kind: v.kind, For: job.ID}
	switch {
	case v.lostRanks != nil:
		claim := claimWithoutRanks(run, v.lostRanks)
		claim.Kind, claim.UntilMS = ClaimResize, s.snapshot.NowMS+s.policy.ClaimMS
		e.Kind = EvictResize
		e.Reason = fmt.Sprintf("shrinking to %d of %d tasks to free capacity for %s", len(claim.Slots), len(run.Slots), job.ID)
		s.plan.Claims = append(s.plan.Claims, ClaimUpdate{JobID: run.JobID, Claim: claim, Reason: e.Reason})
		s.activateClaim(run.JobID, claim, unknownTime)
	case v.kind == EvictReclaim:
		e.Reason = fmt.Sprintf("queue %s is reclaiming borrowed quota for %s", job.Queue, job.ID)
	case s.backfilledUntil(run, job) <= s.snapshot.NowMS:
		e.Reason = fmt.Sprintf("was backfilled ahead of %s, which can now start", job.ID)
	case v.kind == EvictFair && s.isStarved(job):
		e.Reason = fmt.Sprintf("has a checkpoint and is yielding to the long-pending job %s", job.ID)
	case v.kind == EvictFair:
		e.Reason = fmt.Sprintf("yielding to %s for fair share", job.ID)
	default:
		e.Reason = fmt.Sprintf("yielding to the higher-priority job %s", job.ID)
	}
	s.plan.Evictions = append(s.plan.Evictions, e)
}

// toSlots converts the resources of each rank to a Slot with node and device IDs.
func (sp *schedulingPass) toSlots(need []nodeResources) []Slot {
	slots := make([]Slot, len(need))
	for rank := range need {
		k := &need[rank]
		spec := &sp.current.free.specs[k.node]
		slots[rank] = Slot{NodeID: spec.ID, CPU: k.cpu, Memory: k.memory, Disk: k.disk, Ports: k.ports,
			Blocked: sp.current.free.blockedDevices(&undoEntry{node: k.node, cpu: k.cpu, memory: k.memory, endGrant: int32(len(k.devices))})}
		for _, g := range k.devices {
			d := &spec.Devices[g.device-sp.current.free.nodes[k.node].firstDevice]
			slots[rank].Devices = append(slots[rank].Devices, DeviceGrant{DeviceID: d.ID, Share: g.share, Memory: g.memory, Model: d.Model})
		}
	}
	return slots
}
