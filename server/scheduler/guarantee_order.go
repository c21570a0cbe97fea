package scheduler

import "llmos/server/scheduler/fairshare"

// This file lets jobs within their quota pass the borrowers that are ahead in the usual order. A
// blocked borrower could otherwise hold the free capacity indefinitely, and a stream of short
// borrowers would end before any of them can be preempted.

// guaranteeOfJob records the quotas that covered a job during one turn of the pass.
type guaranteeOfJob struct {
	job    *Job
	turn   int32
	levels fairshare.Levels
}

// overridesHold reports whether job is within its quota, and k keeps capacity for a borrower of
// another queue.
func (sp *schedulingPass) overridesHold(job *Job, k *backfillReservation) bool {
	if !k.borrows || k.job.Queue == job.Queue {
		return false
	}
	if last := &sp.lastGuaranteed; last.job != job || last.turn != sp.turn {
		*last = guaranteeOfJob{job, sp.turn, sp.clusterWideLevels(job)}
	}
	tree := sp.order.tree
	return tree.ReclaimLevel(tree.LeafIndex(job.Queue), tree.LeafIndex(k.job.Queue))&sp.lastGuaranteed.levels != 0
}

// visitOverdueGuarantees lets the jobs within a quota go first, if one of them has been pending for
// Policy.HoldAfterMS. The quotas of child queues go before the quotas of their parents.
func (sp *schedulingPass) visitOverdueGuarantees() {
	for levels := sp.overdueLevels(); levels != 0; levels &^= levels.Deepest() {
		sp.visitGuaranteedJobs(levels.Deepest())
		sp.order = newJobIterator(sp.jobs, sp.policy, sp.order.tree, minDemand)
	}
}

// overdueLevels returns the levels of the quotas that cover an overdue job which a borrower may
// overtake. Only the first job of each queue is examined.
func (sp *schedulingPass) overdueLevels() (levels fairshare.Levels) {
	if !sp.hasQuotas() {
		return 0
	}
	seen := map[int]bool{}
	for i, leaf := range sp.order.leaf {
		if seen[leaf] {
			continue
		}
		seen[leaf] = true
		job := &sp.jobs[i]
		goesFirst := sp.policy.Order == OrderFair && comparePriority(job, &sp.jobs[0]) == 0 && !sp.order.tree.HasModelQuota(leaf)
		if goesFirst || job.WaitedMS < sp.policy.HoldAfterMS {
			continue
		}
		if at := sp.clusterWideLevels(job); at != 0 {
			levels |= at.Deepest()
		}
	}
	if len(seen) < 2 {
		return 0
	}
	return levels
}

// visitGuaranteedJobs visits, in the usual order, the jobs that a quota at the given level covers.
// No job overtakes another job of its own queue.
func (sp *schedulingPass) visitGuaranteedJobs(level fairshare.Levels) {
	finished := map[int]bool{}
	for len(sp.plan.Placements) < sp.policy.MaxGangs {
		i, ok := sp.order.pop()
		if !ok {
			return
		}
		leaf := sp.order.leaf[i]
		switch {
		case finished[leaf] || sp.plan.visitOrder[i] > 0:
		case sp.claims[sp.jobs[i].ID] != nil: // the claim already keeps the job's capacity
		case sp.clusterWideLevels(&sp.jobs[i])&level == 0:
			finished[leaf] = true
		default:
			if sp.starved != nil && sp.starved.withinGuarantee && sp.starvedGoesBefore(i) {
				sp.visit(sp.starved.index)
			}
			sp.visit(i)
			// A job that got another model has not used the quota, which would then never run out.
			finished[leaf] = sp.plan.placed[i] && !sp.order.tree.HasQuotaFor(leaf, level, sp.lastCharge)
		}
	}
}

// clusterWideLevels is like guaranteedLevels, but ignores quotas below a top-level queue
// that has no such quota.
func (sp *schedulingPass) clusterWideLevels(job *Job) fairshare.Levels {
	tree, leaf := sp.order.tree, sp.order.tree.LeafIndex(job.Queue)
	return sp.levelsOnAnyModels(leaf, job.fixedAtSizeStep(0), func(d fairshare.Demand) fairshare.Levels {
		if !tree.HasQuotaFor(leaf, fairshare.TopLevel, d) {
			return 0
		}
		return tree.GuaranteedAt(leaf, d)
	})
}
