package scheduler

import (
	"fmt"
	"slices"
)

// maxResizesPerPlan limits the attempts that one plan resizes toward their target size.
const maxResizesPerPlan = 4

// resizeElasticJobs resizes running elastic jobs to the target sizes in Snapshot.Sizes. A job
// shrinks immediately. A job grows onto free capacity if hasPendingDemand is false, and otherwise
// only within its quota.
func (sp *schedulingPass) resizeElasticJobs() {
	if len(sp.snapshot.Sizes) == 0 {
		sp.plan.History.failedGrowths = sp.snapshot.History.failedGrowths
		return
	}
	sp.applyAllReservations()
	idle := !sp.hasPendingDemand()
	rotation := sp.newSearchRotation(sp.snapshot.History.failedGrowths)
	rotation.left = max(rotation.left, maxResizesPerPlan)
	done := 0
	for at := range sp.snapshot.Running {
		run := &sp.snapshot.Running[at]
		want, ok := sp.desiredCounts(run.JobID)
		counts := run.roleCounts()
		if !ok || done == maxResizesPerPlan || sp.isStopping(run) || sp.claims[run.JobID] != nil || len(want) != len(counts) ||
			sp.snapshot.NowMS-run.StartedMS < sp.policy.minRunMS(run) {
			continue
		}
		switch less, more := compareCounts(want, counts, run.Elastic); {
		case less && !more:
			sp.addResize(at, claimWithoutRanks(run, run.ranksAbove(want)))
			done++
		case more && !less && run.Job != nil && sp.tryGrow(at, want, idle, &rotation):
			done++
		}
	}
	sp.plan.History.failedGrowths = rotation.forNextPass()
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
func (sp *schedulingPass) addResize(at int, claim *Claim) {
	run := &sp.snapshot.Running[at]
	sp.markStopping(at)
	claim.Kind, claim.UntilMS = ClaimResize, sp.snapshot.NowMS+sp.policy.ClaimMS
	reason := fmt.Sprintf("resizing to %d tasks (was %d)", len(claim.Slots), len(run.Slots))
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
