package scheduler

import (
	"llmos/server/scheduler/fairshare"
)

// This file applies the guarantees of queues to a victim search.

// isEntitled reports whether a job whose placement has the given charge may start and may evict the
// victims in set. The charges of the victims must already be released.
func (s *preemptionSearch) isEntitled(charge fairshare.Demand, set []int) bool {
	guaranteedAt, ownedAt := s.order.tree.GuaranteedAt(s.leaf, charge), s.rank.OwnedAt(charge)
	if !s.quotaAdmits(charge) || s.reclaimOnly && guaranteedAt == 0 {
		return false
	}
	for _, i := range set {
		v := &s.victims[i]
		outranked := v.outranked && !s.isProtected(v.portion, ownedAt)
		if !v.yields && !outranked && v.reclaimAt&guaranteedAt == 0 {
			return false
		}
	}
	return true
}

// reclaimLevel returns the queue that may reclaim from leaf in this search, or 0.
func (s *preemptionSearch) reclaimLevel(leaf int) fairshare.Levels {
	if s.levels == 0 || s.demand.Share == 0 && s.guarantees.IsWithinHostQuota(s.leaf, leaf, s.demand) {
		return 0
	}
	return s.levels & s.order.tree.ReclaimLevel(s.leaf, leaf)
}

// freesQuota reports whether a victim in leaf may use quota that the job needs.
func (s *preemptionSearch) freesQuota(leaf int) bool {
	exceeded := s.levels &^ s.guaranteedAt
	if s.lacksQuota || exceeded == 0 {
		return s.lacksQuota
	}
	shared := s.order.tree.ReclaimLevel(s.leaf, leaf) - 1
	return exceeded&shared != 0
}

// limitToGPUShare removes from k, which a job without GPUs holds, the CPU or the memory to which
// the job has no claim. A GPU quota includes the GPUs' share of a node's CPU and memory. A job that
// requests more needs a quota for that resource at the given level.
func (s *preemptionSearch) limitToGPUShare(k *nodeResources, at fairshare.Levels) {
	node := &s.current.free.specs[k.node]
	exceedsShare := func(requested, capacity int64) bool {
		nodeShare := float64(len(node.Devices) * wholeDeviceShare)
		return nodeShare == 0 || float64(requested)*nodeShare > float64(capacity)*float64(s.demand.Share)
	}
	tree := s.order.tree
	if exceedsShare(s.demand.CPU, node.CPU) && !tree.HasQuotaFor(s.leaf, at, fairshare.Demand{CPU: 1}) {
		k.cpu = 0
	}
	if exceedsShare(s.demand.Memory, node.Memory+node.MemReserved) && !tree.HasQuotaFor(s.leaf, at, fairshare.Demand{Memory: 1}) {
		k.memory = 0
	}
}

// isProtected reports whether a guarantee protects a portion from a job that outranks it. ownedAt
// holds the queues that would own the job.
func (p *preemptor) isProtected(portion fairshare.Portion, ownedAt fairshare.Levels) bool {
	if p.guarantees == nil || p.uncontended && p.attemptLeaf(portion.Attempt) == p.leaf {
		return false
	}
	return p.guarantees.Protects(portion, p.leaf, ownedAt)
}

// isFullyOwned reports whether queues that do not contain the job own all tasks of an attempt.
func (p *preemptor) isFullyOwned(at int) bool {
	for spare := range len(p.snapshot.Running[at].spareRanks()) + 1 {
		if !p.guarantees.Protects(fairshare.Portion{Attempt: at, Spare: spare}, p.leaf, fairshare.AllLevels) {
			return false
		}
	}
	return true
}

// isOnlyContendingQueue reports whether no other queue has pending, stopping or borrowing jobs. In
// that case no queue competes for the capacity that the job would borrow, so only rank decides
// preemption within the job's queue. Running jobs without GPUs do not compete with a GPU job.
func (p *preemptor) isOnlyContendingQueue() bool {
	for _, leaf := range p.order.leaf {
		if leaf != p.leaf {
			return false
		}
	}
	needsGPUs := p.request.minShare() > 0
	for at := range p.snapshot.Running {
		run := &p.snapshot.Running[at]
		switch {
		case p.attemptLeaf(at) == p.leaf:
		case p.isStopping(run):
			return false
		case needsGPUs && p.usage.attempts[at].demand.Share == 0:
		case !p.isFullyOwned(at):
			return false
		}
	}
	return true
}

// guaranteedLevels returns the queues whose unused quota covers the job at its minimum size, on
// some devices that the job accepts.
func (sp *schedulingPass) guaranteedLevels(job *Job) fairshare.Levels {
	if !sp.hasQuotas() {
		return 0
	}
	leaf := sp.order.tree.LeafIndex(job.Queue)
	return sp.levelsOnAnyModels(leaf, job.fixedAtSizeStep(0), func(d fairshare.Demand) fairshare.Levels {
		return sp.order.tree.GuaranteedAt(leaf, d)
	})
}

func (sp *schedulingPass) effectiveIndex(index float64) float64 {
	if sp.policy.Order != OrderIndex {
		return 0
	}
	return index
}

// computeGuarantees sets sp.guarantees from the attempts that are not stopping.
func (sp *schedulingPass) computeGuarantees() {
	attempts := make([]fairshare.Attempt, len(sp.snapshot.Running))
	for at := range sp.snapshot.Running {
		run := &sp.snapshot.Running[at]
		if sp.isStopping(run) {
			continue
		}
		a := fairshare.Attempt{Leaf: sp.attemptLeaf(at), Demand: sp.usage.attempts[at].demand, NoPreempt: run.NoPreempt,
			Priority: run.Priority, Index: sp.effectiveIndex(run.Index), PreemptionCost: sp.preemptionCost(run)}
		if spare := run.spareRanks(); len(spare) > 0 {
			a.Demand = slotsDemand(claimWithoutRanks(run, spare).Slots)
			for _, rank := range spare {
				a.Spare = append(a.Spare, slotsDemand(run.Slots[rank:rank+1]))
			}
		}
		attempts[at] = a
	}
	sp.guarantees = sp.order.tree.ComputeGuarantees(attempts)
}
