package scheduler

import (
	"slices"

	"llmos/server/scheduler/fairshare"
)

const noQueueLeaf = -1

// preemptor is a job that searches for victims. A preemptor can run several searches, for different
// sizes and device models.
type preemptor struct {
	*schedulingPass
	request     *Job
	leaf        int
	nodes       nodeSet // nodes that satisfy the job's constraints; nil allows all
	leaving     []int   // attempts that release their resources anyway, by index in Snapshot.Running
	rank        fairshare.Preemptor
	uncontended bool // result of isOnlyContendingQueue
	reclaimOnly bool // the searches are for tasks above the minimum size, which only a quota justifies
	reclaimed   bool // some search was allowed to reclaim quota
	builtTrial  bool // some search had enough candidates for a trial
	// The attempts that stop for an earlier claim may suffice, so a search needs no candidates.
	inheritsVictims bool

	hasNewBorrower map[int]bool // by leaf; nil until first use
}

func (sp *schedulingPass) newPreemptor(job *Job) *preemptor {
	p := &preemptor{schedulingPass: sp, request: job, leaf: noQueueLeaf}
	if sp.order.tree != nil {
		p.leaf = sp.order.tree.LeafIndex(job.Queue)
	}
	if sp.hasQuotas() {
		if sp.guarantees == nil {
			sp.computeGuarantees()
		}
		p.rank = sp.guarantees.NewPreemptor(p.leaf, job.Priority, sp.effectiveIndex(job.Index))
		p.uncontended = p.isOnlyContendingQueue()
	}
	return p
}

// beginSearches shows the job the cluster as it will be after the stopping attempts have ended. It
// also opens the windows and holds that the job may use. endSearches reverses both changes.
func (p *preemptor) beginSearches() {
	p.applyConstraints()
	for at := range p.snapshot.Running {
		if run := &p.snapshot.Running[at]; p.isStopping(run) && !p.isKeptFrom(run, p.request) {
			p.leaving = append(p.leaving, at)
		}
	}
	p.adjustChargesForLeaving(1)
	for _, k := range p.reservations {
		opens := k.window != nil || p.overridesHold(p.request, k)
		if opens && k.applied && !p.reservationAppliesTo(k, p.request, expectedDurationMS(p.request)) {
			k.releaseTo(p.current.free)
		}
	}
}

func (p *preemptor) endSearches() {
	p.adjustChargesForLeaving(-1)
	p.applyAllReservations()
}

// adjustChargesForLeaving replaces the charge of each leaving attempt with the charge of the
// attempt's claim, if any (sign 1), or reverses that change (sign -1).
func (p *preemptor) adjustChargesForLeaving(sign int64) {
	if !p.hasQuotas() {
		return
	}
	for _, at := range p.leaving {
		p.adjustCharge(at, p.usage.attempts[at].demand, -sign)
		if c := p.claims[p.snapshot.Running[at].JobID]; c != nil {
			p.adjustCharge(at, p.claimDemand(c), sign)
		}
	}
}

// adjustCharge adds d to the usage of an attempt's queue (sign 1), or subtracts d (sign -1).
func (sp *schedulingPass) adjustCharge(at int, d fairshare.Demand, sign int64) {
	leaf, user := sp.attemptLeaf(at), sp.snapshot.Running[at].User
	if sign > 0 {
		sp.order.tree.AddAttempt(leaf, user, d)
	} else {
		sp.order.tree.RemoveAttempt(leaf, user, d)
	}
}

// markStopping records that the plan stops the attempts with the given indexes.
func (sp *schedulingPass) markStopping(attempts ...int) {
	for _, at := range attempts {
		sp.stopped[sp.snapshot.Running[at].JobID] = true
	}
	if sp.guarantees != nil {
		sp.guarantees.Remove(attempts)
	}
}

func (sp *schedulingPass) isStopping(run *RunningAttempt) bool {
	return run.Ending || len(sp.stopped) > 0 && sp.stopped[run.JobID]
}

func (sp *schedulingPass) attemptLeaf(at int) int {
	if sp.order.tree == nil {
		return noQueueLeaf
	}
	return sp.usage.attemptLeaf(at)
}

func (p *preemptor) applyConstraints() {
	if !p.request.hasNoConstraints() {
		constraints, _ := p.current.resolveConstraints(p.request, nil)
		p.nodes = constraints.nodes
	}
}

func (p *preemptor) satisfiesConstraints(node int32) bool {
	return p.nodes.has(p.current.free, int(node))
}

func (p *preemptor) mayUseNode(node int32) bool {
	return p.current.free.nodes[node].usable && p.satisfiesConstraints(node)
}

func (p *preemptor) quotaAdmits(d fairshare.Demand) bool {
	return !p.hasQuotas() || p.order.tree.CheckQuota(p.leaf, p.request.User, d, p.request.NoPreempt).OK
}

// findVictims returns the first successful search for the job at the given fixed size, or nil.
// Attempts that their queues own become candidates only if the borrowing attempts do not suffice.
func (p *preemptor) findVictims(sized *Job) *preemptionSearch {
	searches := p.planSearches(sized)
	for _, s := range searches {
		if s.search() {
			return s
		}
	}
	for _, s := range searches {
		if s.levels == 0 {
			continue
		}
		p.reclaimed = true
		p.victimScans += scansPerFullSearch * len(p.snapshot.Running)
		s.victims, s.anyBorrower = s.victims[:0], true
		if s.search() {
			return s
		}
	}
	return nil
}

// planSearches returns a search for each way in which the job could be entitled to its victims.
func (p *preemptor) planSearches(sized *Job) []*preemptionSearch {
	var searches []*preemptionSearch
	variants := []*Job{sized}
	if p.hasQuotas() && p.order.tree.HasModelQuota(p.leaf) {
		// The bounded search may spend its candidates on a model that the quota does not cover.
		for _, model := range p.current.free.selectableModels(sized) {
			narrow := sized.restrictedToModel(model)
			variants = append(variants, &narrow)
		}
	}
	for _, job := range variants {
		s := p.newSearch(sized, job)
		if job != sized && s.ownedAt == 0 {
			continue
		}
		searches = append(searches, s)
		// Victims in the job's own queues can bring the job within further quotas.
		for _, more := range []fairshare.Levels{s.ownedAt, s.ownedAt.WithAncestors()} {
			if more&^searches[len(searches)-1].levels == 0 {
				continue
			}
			wider := *s
			wider.levels |= more
			searches = append(searches, &wider)
		}
		if job == sized && s.ownedAt != 0 && p.recheckQuota { // the placement may be charged more
			borrowing := *s
			borrowing.levels, borrowing.ownedAt = 0, 0
			searches = append(searches, &borrowing)
		}
	}
	if p.reclaimOnly {
		return slices.DeleteFunc(searches, func(s *preemptionSearch) bool { return s.levels == 0 })
	}
	return searches
}

// reclaimLargestSize returns the successful search for the largest size step, from low to high,
// that a quota covers. It returns nil if there is none.
func (p *preemptor) reclaimLargestSize(low, high int) (best *preemptionSearch) {
	if !p.hasQuotas() {
		return nil
	}
	p.reclaimOnly = true
	for step := high; low <= high; step = (low + high + 1) / 2 {
		if s := p.findVictims(p.request.fixedAtSizeStep(step)); s != nil {
			best, low = s, step+1
		} else {
			high = step - 1
		}
	}
	return best
}
