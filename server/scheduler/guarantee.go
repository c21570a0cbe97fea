package scheduler

import "llmos/server/scheduler/fairshare"

// initGuarantees prepares the data that isProtectedByGuarantee uses. Without quotas, no attempt is
// protected.
func (s *preemptionSearch) initGuarantees() {
	if !s.order.tree.HasLimits() {
		return
	}
	if s.guarantees == nil {
		s.schedulingPass.guarantees = s.order.tree.ComputeGuarantees(s.fairshareAttempts())
	}
	s.claimant = s.guarantees.NewPreemptor(s.leaf, s.demand, s.job.Priority, s.effectiveIndex(s.job.Index))
	s.uncontended = s.isOnlyContendingQueue()
}

// isOnlyContendingQueue reports whether no other queue has pending, stopping or borrowing jobs. In
// that case no queue competes for the capacity that the job would borrow, so only rank decides
// preemption within the job's queue.
func (s *preemptionSearch) isOnlyContendingQueue() bool {
	for _, leaf := range s.order.leaf {
		if leaf != s.leaf {
			return false
		}
	}
	for at := range s.snapshot.Running {
		if leaf := s.usage.attemptLeaf(at); leaf != s.leaf && (s.snapshot.Running[at].Ending || !s.guarantees.IsFullyProtected(at, s.leaf)) {
			return false
		}
	}
	return true
}

// isProtectedByGuarantee reports whether a queue's guarantee protects running attempt at from
// preemption by the job. If shrink is true, the result applies to the part above an elastic
// attempt's minimum size.
func (s *preemptionSearch) isProtectedByGuarantee(at int, shrink bool) bool {
	return s.guarantees != nil && s.guarantees.ProtectsFrom(at, shrink, s.claimant) && !(s.uncontended && s.usage.attemptLeaf(at) == s.leaf)
}

func (sp *schedulingPass) effectiveIndex(index float64) float64 {
	if sp.policy.Order != OrderIndex {
		return 0
	}
	return index
}

// fairshareAttempts converts the running attempts for package fairshare, keeping the indexes.
// Attempts that are being stopped get a zero entry.
func (sp *schedulingPass) fairshareAttempts() []fairshare.Attempt {
	attempts := make([]fairshare.Attempt, len(sp.snapshot.Running))
	for at := range sp.snapshot.Running {
		run := &sp.snapshot.Running[at]
		if run.Ending {
			continue
		}
		attempts[at] = fairshare.Attempt{Leaf: sp.usage.attemptLeaf(at), Demand: sp.usage.attempts[at].demand, Priority: run.Priority,
			Index: sp.effectiveIndex(run.Index), PreemptionCost: sp.preemptionCost(run)}
		if lowest := run.minRoleCounts(); lowest != nil {
			d := slotsDemand(claimForShrink(run, lowest, run.roleCounts()).Slots)
			attempts[at].MinDemand = &d
		}
	}
	return attempts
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
