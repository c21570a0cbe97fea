package scheduler

import (
	"fmt"
	"slices"
	"sort"

	"llmos/server/scheduler/fairshare"
)

// maxResizesPerPlan limits the attempts that one plan resizes toward their target size.
const maxResizesPerPlan = 4

// resizeElasticJobs resizes running elastic jobs to the target sizes in Snapshot.Sizes. A job
// shrinks immediately. A job grows onto free capacity if hasPendingDemand is false, and otherwise
// only within its quota.
func (sp *schedulingPass) resizeElasticJobs() {
	if len(sp.snapshot.Sizes) == 0 {
		return
	}
	sp.applyAllReservations()
	idle := !sp.hasPendingDemand()
	done := 0
	for at := range sp.snapshot.Running {
		run := &sp.snapshot.Running[at]
		want, ok := sp.desiredCounts(run.JobID)
		counts := run.roleCounts()
		if !ok || done == maxResizesPerPlan || run.Ending || sp.stopped[run.JobID] || len(want) != len(counts) ||
			sp.snapshot.NowMS-run.StartedMS < sp.policy.minRunMS(run) {
			continue
		}
		var claim *Claim
		switch less, more := compareCounts(want, counts, run.Elastic); {
		case less && !more:
			claim = claimWithoutRanks(run, run.ranksAbove(want))
		case more && !less && run.Job != nil:
			if idle {
				claim = sp.claimForGrowth(run, want)
			}
			if claim == nil {
				claim = sp.reclaimForGrowth(at)
			}
		}
		if claim != nil {
			sp.markStopping(at)
			sp.addResize(run, claim, sumCounts(counts), sumCounts(claim.Counts))
			done++
		}
	}
}

// reclaimForGrowth returns a claim for a running attempt at the largest size, up to its target,
// that a quota covers. It adds the evictions of the borrowers to the plan. It returns nil if the
// attempt cannot grow.
func (sp *schedulingPass) reclaimForGrowth(at int) *Claim {
	run := &sp.snapshot.Running[at]
	job, _, ok := sp.restrictToReservation(run.Job)
	if !ok || !sp.hasQuotas() || sp.policy.NoPreempt {
		return nil
	}
	target := sp.desiredSizeStep(job)
	next := sort.Search(target+1, func(step int) bool {
		less, more := compareCounts(maxRoleCounts(job.fixedAtSizeStep(step)), run.roleCounts(), run.Elastic)
		return more && !less
	})
	sp.adjustCharge(at, run.Demand(), -1)
	ok = next <= target && sp.takeExtraSearch(job.fixedAtSizeStep(next))
	sp.adjustCharge(at, run.Demand(), 1)
	if !ok {
		return nil
	}
	for _, k := range sp.reservations {
		if k.job != nil && k.job.Queue != job.Queue && sp.guaranteedLevels(k.job) == 0 {
			k.releaseTo(sp.current.free) // a borrower's hold does not restrict a quota
		}
	}
	p := sp.newPreemptor(job)
	p.leaving = []int{at}
	p.beginSearches()
	s := p.reclaimLargestSize(next, target)
	p.endSearches()
	if s == nil {
		return nil
	}
	s.addEvictions()
	return &Claim{Counts: maxRoleCounts(s.job), Slots: sp.toSlots(s.placement)}
}

// hasPendingDemand reports whether some blocked job has no target size and could eventually fit.
func (sp *schedulingPass) hasPendingDemand() bool {
	for n, job := range sp.blockedJobs {
		if _, hasDesired := sp.desiredCounts(job.ID); !hasDesired && (n >= maxBlockedJobsChecked || sp.couldEventuallyFit(job)) {
			return true
		}
	}
	return false
}

// maxBlockedJobsChecked limits the blocked jobs that hasPendingDemand tries to place. Further jobs
// are assumed to fit.
const maxBlockedJobsChecked = 64

// addResize adds an eviction and a claim that restart an attempt with a different task count.
func (sp *schedulingPass) addResize(run *RunningAttempt, claim *Claim, from, to int32) {
	claim.Kind, claim.UntilMS = ClaimResize, sp.snapshot.NowMS+sp.policy.ClaimMS
	reason := fmt.Sprintf("resizing to %d tasks (was %d)", to, from)
	sp.plan.Evictions = append(sp.plan.Evictions, Eviction{JobID: run.JobID, Epoch: run.Epoch, Kind: EvictResize, Reason: reason})
	sp.plan.Claims = append(sp.plan.Claims, ClaimUpdate{JobID: run.JobID, Claim: claim, Reason: reason})
	sp.activateClaim(run.JobID, claim, unknownTime)
}

// desiredCounts returns the job's target task count for each role, and whether the job has a
// target.
func (sp *schedulingPass) desiredCounts(jobID string) ([]int32, bool) {
	if sp.desiredSizes == nil {
		sp.desiredSizes = make(map[string][]int32, len(sp.snapshot.Sizes))
		for i := range sp.snapshot.Sizes {
			sp.desiredSizes[sp.snapshot.Sizes[i].JobID] = sp.snapshot.Sizes[i].Counts
		}
	}
	counts, ok := sp.desiredSizes[jobID]
	return counts, ok
}

// desiredSizeStep returns the largest size, in steps above the minimum, with which a pending
// elastic job should start.
func (sp *schedulingPass) desiredSizeStep(j *Job) int {
	steps := j.maxSizeStep()
	if len(sp.snapshot.Sizes) == 0 {
		return steps
	}
	counts, ok := sp.desiredCounts(j.ID)
	if !ok || len(counts) != len(j.Roles) {
		return steps
	}
	highest := 0
	for i := range j.Roles {
		if role := &j.Roles[i]; role.isElastic() {
			span := int(role.Count - role.Min)
			highest = max(highest, (min(span, max(0, int(counts[i]-role.Min)))*steps+span-1)/span)
		}
	}
	return highest
}

func sumCounts(counts []int32) int32 {
	sum := int32(0)
	for _, n := range counts {
		sum += n
	}
	return sum
}

// compareCounts reports whether want has fewer tasks and whether want has more tasks than counts in
// some role. Both results are false if want changes a role that is not elastic or is outside a
// role's bounds.
func compareCounts(want, counts []int32, elastic []ElasticRole) (less, more bool) {
	for role := range counts {
		if want[role] == counts[role] {
			continue
		}
		at := slices.IndexFunc(elastic, func(e ElasticRole) bool { return e.Role == role })
		if at < 0 || want[role] < elastic[at].Min || want[role] > elastic[at].Max {
			return false, false
		}
		less = less || want[role] < counts[role]
		more = more || want[role] > counts[role]
	}
	return less, more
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
