package scheduler

import (
	"reflect"

	"llmos/server/scheduler/fairshare"
)

// failedPreemption records a job that would not fit even if all of its eligible victims were
// stopped. Another job needs no search if it requests at least as much and has no additional
// eligible victims.
type failedPreemption struct {
	job       *Job
	leaf      int
	reclaimed bool // the job could reclaim quota
	demand    fairshare.Demand
	groups    []taskGroup
}

// maxFailedPreemptions limits the list of failed preemptions, which is scanned for each blocked
// job.
const maxFailedPreemptions = 64

// recordFailure records that the searches for job failed.
func (p *preemptor) recordFailure(job *Job) {
	if len(p.failedPreemptions) == maxFailedPreemptions {
		return
	}
	p.failedPreemptions = append(p.failedPreemptions, p.newFailure(job))
}

func (p *preemptor) newFailure(job *Job) failedPreemption {
	small := job.fixedAtSizeStep(0)
	return failedPreemption{job: job, leaf: p.leaf, reclaimed: p.reclaimed,
		demand: small.Demand(nil), groups: p.current.free.taskGroups(small)}
}

// hasConstraintsOf reports whether j has every placement constraint of other.
func (j *Job) hasConstraintsOf(other *Job) bool {
	if other.hasNoConstraints() {
		return true
	}
	if other.Volumes != nil {
		return false
	}
	return len(other.Near)+len(other.Apart) == 0 && other.Spread == "" && j.OneNetwork == other.OneNetwork &&
		j.Within == other.Within && j.OnePerNode == other.OnePerNode && reflect.DeepEqual(j.Where, other.Where)
}

func (j *Job) hasNoConstraints() bool {
	if j.Volumes != nil {
		return false
	}
	return j.Where == nil && j.Within == "" && j.Spread == "" && !j.OnePerNode && !j.OneNetwork && len(j.Near) == 0 && len(j.Apart) == 0
}

// isPreemptionKnownToFail reports whether an earlier failed search implies that a search for job i
// would fail too. The inference holds because the free capacity and the set of eligible victims
// only shrink during a pass.
func (sp *schedulingPass) isPreemptionKnownToFail(i int, failed []failedPreemption) bool {
	if sp.policy.thorough {
		return false
	}
	job := &sp.jobs[i]
	if job.isElastic() {
		small := job.atSizeStep(0)
		job = &small
	}
	leaf := noQueueLeaf
	if sp.order.tree != nil {
		leaf = sp.order.leaf[i]
	}
	sp.scratchGroups = sp.current.free.appendTaskGroups(sp.scratchGroups[:0], job, nil)
	for k := range failed {
		if b := &failed[k]; sp.hasNoMoreVictimsThan(job, leaf, b) && requestsAtLeast(sp.scratchGroups, b.groups) {
			return true
		}
	}
	return false
}

// invalidateFailedPreemptions clears the recorded failures if quotas are in use. After a placement,
// a queue may exceed its guarantee, which makes that queue's attempts eligible as victims.
func (sp *schedulingPass) invalidateFailedPreemptions() {
	if sp.hasQuotas() {
		sp.failedPreemptions = sp.failedPreemptions[:0]
	}
}

func (sp *schedulingPass) hasQuotas() bool { return sp.order.tree != nil && sp.order.tree.HasLimits() }

// hasNoMoreVictimsThan reports whether every attempt that job may preempt could also be preempted
// by the job recorded in b. With quotas, eligibility also depends on the queue, the user and the
// requested resources. For example, only a job that requests devices can reclaim devices.
func (sp *schedulingPass) hasNoMoreVictimsThan(job *Job, leaf int, b *failedPreemption) bool {
	switch {
	case b.job.Reservation != job.Reservation, sp.policy.Order == OrderIndex && b.job.PartOf != "" && b.job.PartOf != job.PartOf:
		return false
	case sp.hasQuotas() && (b.leaf != leaf || b.job.User != job.User || b.job.NoPreempt != job.NoPreempt || !b.demand.UsesSameResources(job.Demand(nil))):
		return false
	case b.reclaimed && b.demand.Share != job.minShare(): // more GPUs entitle a job to more CPUs
		return false
	case !job.hasConstraintsOf(b.job) || sp.mayUseMoreWindows(job, b.job):
		return false
	case b.job.Priority == job.Priority:
		return sp.policy.Order != OrderIndex || b.job.Index <= job.Index
	}
	return b.job.Priority > job.Priority
}

// mayUseMoreWindows reports whether some reserved window restricts other but not job.
func (sp *schedulingPass) mayUseMoreWindows(job, other *Job) bool {
	for _, w := range sp.windows {
		if sp.reservationAppliesTo(w.hold, other, expectedDurationMS(other)) && !sp.reservationAppliesTo(w.hold, job, expectedDurationMS(job)) {
			return true
		}
	}
	return false
}

func requestsAtLeast(groups, others []taskGroup) bool {
	if len(groups) != len(others) {
		return false
	}
	for i := range groups {
		g, other := &groups[i], &others[i]
		if g.count < other.count || !g.shape.requiresAtLeast(&other.shape) || (other.rendezvous && !g.rendezvous) {
			return false
		}
	}
	return true
}

// couldFreeEnoughGPUs reports whether each role, considered separately, could get enough devices
// once all candidates and all stopping attempts have ended. This cheap check sums device shares
// regardless of model, so true does not guarantee a fit.
func (s *preemptionSearch) couldFreeEnoughGPUs() bool {
	if s.policy.thorough {
		return true
	}
	share := s.freeSharesAfterPreemption()
	for i := range s.groups {
		g := &s.groups[i]
		if g.shape.gpus == 0 || g.shape.share > 0 {
			continue
		}
		tasks, perTask := int64(0), int64(g.shape.gpus)*wholeDeviceShare
		for node := range share {
			if s.mayUseNode(int32(node)) {
				tasks += max(0, share[node]) / perTask
			}
		}
		if tasks < int64(g.count) {
			return false
		}
	}
	return true
}

// freeSharesAfterPreemption returns, by node, the thousandths of a device that would be free once
// all candidates and all stopping attempts have ended.
func (s *preemptionSearch) freeSharesAfterPreemption() []int64 {
	if s.shares == nil {
		s.shares = make([]int64, len(s.current.free.nodes))
	}
	for node := range s.shares {
		s.shares[node] = s.current.free.nodes[node].freeShare
	}
	for _, c := range s.claimList {
		s.ignoreOvercommittedShares(c.parts)
	}
	for _, k := range s.reservations {
		s.ignoreOvercommittedShares(k.withheld)
	}
	last := -1 // an attempt may have several adjacent entries
	for i := range s.victims {
		if v := &s.victims[i]; v.run != last {
			last = v.run
			s.addFreedShares(s.attemptResources(v.run))
		}
	}
	for _, at := range s.leaving {
		s.addFreedShares(s.attemptResources(at))
	}
	return s.shares
}

// ignoreOvercommittedShares corrects s.shares for the devices in parts that are both in use and
// withheld. The free share of such a device is negative. Counting the share as zero keeps the
// deficit from canceling shares that victims release on other devices.
func (s *preemptionSearch) ignoreOvercommittedShares(parts []nodeResources) {
	for i := range parts {
		for _, g := range parts[i].devices {
			s.shares[parts[i].node] += int64(max(0, -s.current.free.devices[g.device].shareFree))
		}
	}
}

func (s *preemptionSearch) addFreedShares(parts []nodeResources) {
	for i := range parts {
		for _, g := range parts[i].devices {
			s.shares[parts[i].node] += int64(g.share)
		}
	}
}
