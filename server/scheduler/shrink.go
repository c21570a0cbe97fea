package scheduler

import (
	"slices"
	"sort"
)

// This file selects the tasks that an elastic attempt loses when it shrinks.

// minimizeShrinking lets each shrinking victim in set keep as many tasks as possible. The victims
// also release capacity for the later pending jobs of the same group. A service that adds several
// replicas then costs a training job one restart instead of one per replica.
func (s *preemptionSearch) minimizeShrinking(set []int) {
	perJob, siblings := s.requestedGPUEquivalents(), s.countPendingSiblings()
	for _, i := range set {
		v := &s.victims[i]
		spare := v.lostRanks
		if spare == nil {
			continue
		}
		lose := func(tasks int) {
			v.lostRanks = spare[len(spare)-tasks:]
			s.setFreedResources(v)
		}
		lost := 1 + sort.Search(len(spare)-1, func(n int) bool {
			lose(n + 1)
			return s.fitsAfterEvicting(set)
		})
		lose(lost)
		if siblings == 0 {
			continue
		}
		needed := v.usableGPUs
		for lost < len(spare) && v.usableGPUs < needed+perJob*float64(siblings) {
			lost++
			lose(lost)
		}
		siblings -= min(siblings, int((v.usableGPUs-needed)/perJob))
	}
}

// countPendingSiblings returns the number of jobs in the same group that the pass has not visited
// yet, limited by GroupMax and by the queue's quota.
func (s *preemptionSearch) countPendingSiblings() (n int) {
	if s.job.Group == "" || s.reclaimOnly || s.requestedGPUEquivalents() == 0 {
		return 0
	}
	highest := len(s.jobs)
	if s.job.GroupMax > 0 {
		highest = int(s.job.GroupMax - s.schedulingPass.runningByGroup[s.job.Group] - 1)
	}
	for k := 0; k < len(s.jobs) && n < highest; k++ {
		if j := &s.jobs[k]; j.ID != s.job.ID && s.plan.visitOrder[k] == 0 && j.Group == s.job.Group && s.claims[j.ID] == nil {
			n++
		}
	}
	if s.order.tree == nil {
		return n
	}
	admitted := 0
	for ; admitted < n; admitted++ {
		s.order.tree.AddAttempt(s.leaf, s.job.User, s.demand)
		if !s.quotaAdmits(s.demand) { // check the job itself on top of the charged siblings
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

// minRoleCounts returns the smallest task count of each role with which the attempt could continue.
// It returns nil if the attempt is not elastic or the current counts are unknown.
func (r *RunningAttempt) minRoleCounts() []int32 {
	counts := r.roleCounts()
	if counts == nil || len(r.Elastic) == 0 {
		return nil
	}
	lowest := append([]int32(nil), counts...)
	for _, e := range r.Elastic {
		lowest[e.Role] = min(e.Min, counts[e.Role])
	}
	return lowest
}

// spareRanks returns the ranks above the attempt's minimum size, in ascending order.
func (r *RunningAttempt) spareRanks() []int {
	if len(r.Elastic) == 0 {
		return nil
	}
	return r.ranksAbove(r.minRoleCounts())
}

// ranksAbove returns the highest ranks of each role that exceed the task counts in kept.
func (r *RunningAttempt) ranksAbove(kept []int32) (ranks []int) {
	first := 0
	for role, count := range r.roleCounts() {
		for task := kept[role]; task < count; task++ {
			ranks = append(ranks, first+int(task))
		}
		first += int(count)
	}
	return ranks
}

// countsWithoutRanks returns the attempt's task count for each role after it has lost some ranks.
func (r *RunningAttempt) countsWithoutRanks(lost []int) []int32 {
	before := r.roleCounts()
	counts := slices.Clone(before)
	for _, rank := range lost {
		role := 0
		for ; rank >= int(before[role]); role++ {
			rank -= int(before[role])
		}
		counts[role]--
	}
	return counts
}

// claimWithoutRanks returns a claim on the slots that the attempt keeps if it loses some ranks.
func claimWithoutRanks(run *RunningAttempt, lost []int) *Claim {
	isLost := make([]bool, len(run.Slots))
	for _, rank := range lost {
		isLost[rank] = true
	}
	claim := &Claim{Counts: run.countsWithoutRanks(lost)}
	for rank := range run.Slots {
		if !isLost[rank] {
			claim.Slots = append(claim.Slots, run.Slots[rank])
		}
	}
	return claim
}
