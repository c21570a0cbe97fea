package scheduler

import (
	"fmt"
	"slices"

	"llmos/server/scheduler/fairshare"
)

// shrinkVictim returns a variant of v that shrinks the elastic attempt instead of stopping it. The
// attempt keeps the minimum size plus extraKept tasks, and loses the highest ranks of each elastic
// role. The boolean result reports whether the shrink frees anything that the job can use.
func (s *preemptionSearch) shrinkVictim(run *RunningAttempt, v *preemptionVictim, extraKept int) (preemptionVictim, bool) {
	small := *v
	small.counts, small.frees, small.keptRanks = run.minRoleCounts(), nil, []int{}
	if small.counts == nil {
		return preemptionVictim{}, false
	}
	rank := 0
	for role, count := range run.roleCounts() {
		lowest := small.counts[role]
		for n := range count {
			switch {
			case n < lowest:
				small.keptRanks = append(small.keptRanks, rank)
			case extraKept > 0:
				extraKept--
				small.counts[role]++
				small.keptRanks = append(small.keptRanks, rank)
			default:
				if part, ok := s.current.free.resolveSlot(&run.Slots[rank]); ok {
					small.frees = append(small.frees, part)
				}
			}
			rank++
		}
	}
	small.usableGPUs = s.usableGPUsIn(small.frees)
	return small, small.usableGPUs > 0
}

// minimizeShrinking lets each shrinking victim in set keep as many tasks as possible. The victims
// also release capacity for the later pending jobs of the same group. A service that adds several
// replicas then costs a training job one restart instead of one per replica.
func (s *preemptionSearch) minimizeShrinking(set []int) {
	perTask, next := s.requestedGPUEquivalents(), s.countPendingSiblings()
	for _, i := range set {
		v := s.victims[i]
		if v.keptRanks == nil {
			continue
		}
		low, high := 0, len(v.frees)-1
		for low < high {
			middle := (low + high + 1) / 2
			small, ok := s.shrinkVictim(&s.snapshot.Running[v.run], &v, middle)
			if s.victims[i] = small; ok && s.fitsAfterEvicting(set) {
				low = middle
			} else {
				high = middle - 1
			}
		}
		small, _ := s.shrinkVictim(&s.snapshot.Running[v.run], &v, low)
		lowest := small.usableGPUs
		for ; low > 0 && small.usableGPUs < lowest+perTask*float64(next); low-- {
			small, _ = s.shrinkVictim(&s.snapshot.Running[v.run], &v, low-1)
		}
		s.victims[i] = small
		if next > 0 {
			capacity := min(next, int((small.usableGPUs-lowest)/perTask))
			s.siblingCredits[s.job.Group] += capacity
			next -= capacity
		}
	}
}

// consumeSiblingCapacity reports whether a preemption for an earlier job of the same group already
// frees capacity for job. If so, one credit of the group is consumed.
func (sp *schedulingPass) consumeSiblingCapacity(job *Job) bool {
	if sp.siblingCredits[job.Group] == 0 {
		return false
	}
	sp.siblingCredits[job.Group]--
	return true
}

// countPendingSiblings returns the number of jobs in the same group that the pass has not visited
// yet, limited by GroupMax and by the queue's quota.
func (s *preemptionSearch) countPendingSiblings() (n int) {
	if s.job.Group == "" || s.requestedGPUEquivalents() == 0 {
		return 0
	}
	highest := len(s.jobs)
	if s.job.GroupMax > 0 {
		highest = int(s.job.GroupMax - s.schedulingPass.runningByGroup[s.job.Group] - 1)
	}
	for k := 0; k < len(s.jobs) && n < highest; k++ {
		if j := &s.jobs[k]; k != s.jobIndex && s.plan.visitOrder[k] == 0 && j.Group == s.job.Group && s.claims[j.ID] == nil {
			n++
		}
	}
	if s.order.tree == nil {
		return n
	}
	admitted := 0
	for ; admitted < n; admitted++ {
		s.order.tree.AddAttempt(s.leaf, s.job.User, s.demand)
		if !s.order.checkQuota(s.jobIndex, s.demand, false).OK { // check the job itself on top of the charged siblings
			s.order.tree.RemoveAttempt(s.leaf, s.job.User, s.demand)
			break
		}
	}
	for range admitted {
		s.order.tree.RemoveAttempt(s.leaf, s.job.User, s.demand)
	}
	return admitted
}

// requestedGPUEquivalents returns the size of the job's request in the units of usableGPUsIn.
func (s *preemptionSearch) requestedGPUEquivalents() (sum float64) {
	for i := range s.groups {
		g := &s.groups[i]
		switch {
		case g.shape.gpus == 0 && s.largestShape.gpus == 0:
			sum += float64(g.count) * float64(g.shape.cpu) / millicoresPerGPU
		case g.shape.share > 0:
			sum += float64(g.count) * float64(g.shape.gpus) * float64(g.shape.share) / wholeDeviceShare
		default:
			sum += float64(g.count) * float64(g.shape.gpus)
		}
	}
	return sum
}

// roleCounts returns the attempt's task count for each role, or nil if the counts are unknown.
func (r *RunningAttempt) roleCounts() []int32 {
	total := 0
	for _, n := range r.Counts {
		total += int(n)
	}
	if len(r.Counts) > 0 && total == len(r.Slots) {
		return r.Counts
	}
	if len(r.Elastic) == 1 && r.Elastic[0].Role == 0 && int(r.Elastic[0].Count) == len(r.Slots) {
		return []int32{r.Elastic[0].Count}
	}
	return nil
}

// maxResizesPerPlan limits the attempts that one plan resizes toward their target size.
const maxResizesPerPlan = 4

// resizeElasticJobs resizes running elastic jobs to the target sizes in Snapshot.Sizes. A job
// shrinks immediately. A job grows only onto free capacity, and only if hasPendingDemand is false.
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
			claim = claimForShrink(run, want, counts)
		case more && !less && idle && run.Job != nil:
			claim, ok = sp.claimForGrowth(run, want)
		default:
			ok = false
		}
		if ok {
			sp.addResize(run, claim, sumCounts(counts), sumCounts(want))
			done++
		}
	}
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
	sp.stopped[run.JobID] = true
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

// claimForShrink returns a claim on the slots of the lowest ranks of each role, up to the counts in
// want.
func claimForShrink(run *RunningAttempt, want, counts []int32) *Claim {
	claim := &Claim{Counts: slices.Clone(want)}
	rank := 0
	for role, n := range counts {
		for k := range n {
			if k < want[role] {
				claim.Slots = append(claim.Slots, run.Slots[rank])
			}
			rank++
		}
	}
	return claim
}

// claimForGrowth returns a claim on the attempt's current slots plus free capacity for the
// additional tasks. The boolean result is false if the larger gang does not fit or exceeds a quota.
func (sp *schedulingPass) claimForGrowth(run *RunningAttempt, want []int32) (*Claim, bool) {
	job := run.Job.withCounts(want)
	if !sp.quotaAllowsGrowth(run, job.Demand(nil)) {
		return nil, false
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
		return nil, false
	}
	claim := &Claim{Counts: slices.Clone(want), Slots: sp.toSlots(need)}
	return claim, !sp.recheckQuota || sp.quotaAllowsGrowth(run, slotsDemand(claim.Slots))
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
