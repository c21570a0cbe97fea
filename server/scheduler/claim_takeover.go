package scheduler

import (
	"slices"

	"llmos/server/scheduler/fairshare"
)

// This file lets a blocked job take the claims of the pending jobs that it outranks. Without that
// rule, the owner of a claim would start first, and would then be preempted or block the job.

// maxTakeoverSearches limits the victim searches that the takeovers of one pass start.
const maxTakeoverSearches = 32

// takeoverBudget bounds the work for takeovers in one pass.
type takeoverBudget struct {
	searches int
	failed   []failedPreemption
	hasTaken bool
	// continues is true if the next pass has takeovers left to do. The claims must last until then.
	continues bool
}

// claimTakeover is the attempt of one job to take claims.
type claimTakeover struct {
	*schedulingPass
	job *Job
	// growing has the index of the job's attempt if the job is running. Only a quota justifies a growth.
	growing []int
	ranks   map[*activeClaim]claimRank
	taken   []*activeClaim // currently lifted, with the highest priority last
}

// takeClaims removes the claims that job i needs and outranks. It returns the search that places the
// job, or nil if all claims remain. The owners of the removed claims search for victims in their turn.
func (sp *schedulingPass) takeClaims(i int, reason blockReason) *preemptionSearch {
	job := &sp.jobs[i]
	if len(sp.yieldingClaims) == 0 || !sp.mayPreemptFor(job, reason) {
		return nil
	}
	lowest := sp.yieldingClaims[len(sp.yieldingClaims)-1].owner
	if lowest.Priority >= job.Priority && sp.guaranteedLevels(job) == 0 {
		return nil
	}
	if sp.isPreemptionKnownToFail(i, sp.takeovers.failed) {
		return nil
	}
	if sp.takeovers.searches >= maxTakeoverSearches {
		sp.plan.PreemptionLimited = true
		sp.takeovers.continues = sp.takeovers.hasTaken
		return nil
	}
	t := &claimTakeover{schedulingPass: sp, job: job, ranks: map[*activeClaim]claimRank{}}
	s := t.findPlacement()
	if s == nil {
		failure := sp.newPreemptor(job).newFailure(job)
		failure.reclaimed = sp.guaranteedLevels(job) != 0
		sp.takeovers.failed = append(sp.takeovers.failed, failure)
	} else {
		sp.takeovers.hasTaken = true
	}
	t.finish(s != nil)
	return s
}

// takeClaimsForGrowth is like takeClaims for attempt at, which would grow to the fixed size of job.
func (sp *schedulingPass) takeClaimsForGrowth(at int, job *Job) *preemptionSearch {
	if sp.policy.NoPreempt || sp.takeovers.searches >= maxTakeoverSearches {
		return nil
	}
	t := &claimTakeover{schedulingPass: sp, job: job, growing: []int{at}, ranks: map[*activeClaim]claimRank{}}
	s := t.findPlacement()
	t.finish(s != nil)
	return s
}

// finish cancels the lifted claims, or restores them.
func (t *claimTakeover) finish(succeeded bool) {
	for _, c := range t.taken {
		t.restoreClaim(c)
		if succeeded {
			t.cancelClaim(c)
		}
	}
}

func (t *claimTakeover) preemptorFor(job *Job) *preemptor {
	p := t.newPreemptor(job)
	p.inheritsVictims = true
	p.leaving = slices.Clone(t.growing)
	p.reclaimOnly = t.growing != nil
	return p
}

// awaitsTakeovers reports whether the owner of c must wait for the next pass. c may be nil.
func (sp *schedulingPass) awaitsTakeovers(c *activeClaim) bool {
	return sp.takeovers.continues && c != nil && c.owner != nil
}

// findPlacement returns the search to carry out, or nil. t.taken then has the claims that it needs.
func (t *claimTakeover) findPlacement() *preemptionSearch {
	t.applyAllReservations()
	t.liftOutrankedClaims()
	if len(t.taken) == 0 {
		t.takeovers.searches++
		return nil
	}
	best := t.search()
	if best == nil {
		return nil
	}
	best = t.spare(best, func(c *activeClaim) bool { return !sharesNode(c.parts, best.placement) })
	for _, claim := range slices.Backward(slices.Clone(t.taken)) {
		if t.takeovers.searches < maxTakeoverSearches {
			best = t.spare(best, func(c *activeClaim) bool { return c == claim })
		}
	}
	if !t.isEntitledToClaims(best) {
		return nil
	}
	// A small job prefers victims of its own, so that the victims of a larger claim do not stop in vain.
	var takenShare int64
	for _, c := range t.taken {
		takenShare += t.claimDemand(c).Share
	}
	if takenShare > best.demand.Share {
		anyResult := func(*preemptionSearch) bool { return true }
		if s := t.searchWithout(slices.Clone(t.taken), anyResult); s != nil {
			return s
		}
	}
	return best
}

// liftOutrankedClaims lifts every claim that yields to the job on some device models, starting with the
// lowest priority.
func (t *claimTakeover) liftOutrankedClaims() {
	p := t.preemptorFor(t.job)
	p.beginSearches()
	defer p.endSearches()
	var ownedAt fairshare.Levels
	if t.hasQuotas() {
		ownedAt = t.levelsOnAnyModels(p.leaf, t.job.fixedAtSizeStep(0), p.rank.OwnedAt)
	}
	for _, c := range slices.Backward(t.yieldingClaims) {
		if !c.withheld { // the owner has started, or has lost the claim
			continue
		}
		t.setClaimCharged(c, false)
		t.ranks[c] = p.rankOf(c.owner)
		if t.ranks[c].yields(t.guaranteedLevels(t.job), ownedAt) {
			t.releaseClaim(c)
			t.taken = append(t.taken, c)
		} else {
			t.setClaimCharged(c, true)
		}
	}
}

// isEntitledToClaims reports whether the lifted claims also yield on the device models that s selects.
func (t *claimTakeover) isEntitledToClaims(s *preemptionSearch) bool {
	if !t.hasQuotas() {
		return true
	}
	s.adjustChargesForLeaving(1)
	defer s.adjustChargesForLeaving(-1)
	charge := slotsDemand(t.toSlots(s.placement))
	guaranteedAt := t.order.tree.GuaranteedAt(s.leaf, charge)
	ownedAt := s.rank.OwnedAt(charge)
	return !slices.ContainsFunc(t.taken, func(c *activeClaim) bool { return !t.ranks[c].yields(guaranteedAt, ownedAt) })
}

// claimRank compares the owner of a claim with a blocked job.
type claimRank struct {
	hasLowerPriority bool
	guaranteedAt     fairshare.Levels // the queues whose quota covers the owner
	branch           fairshare.Levels // the level at which the queues of the two jobs differ
}

// rankOf returns the rank of a job whose claim is not charged.
func (p *preemptor) rankOf(owner *Job) claimRank {
	rank := claimRank{hasLowerPriority: owner.Priority < p.request.Priority && !p.reclaimOnly}
	if p.hasQuotas() && !p.uncontended {
		rank.guaranteedAt = p.guaranteedLevels(owner)
		rank.branch = p.order.tree.ReclaimLevel(p.leaf, p.order.tree.LeafIndex(owner.Queue))
	}
	return rank
}

// yields reports whether a job with the given quotas could preempt the owner after the owner's start.
func (r claimRank) yields(guaranteedAt, ownedAt fairshare.Levels) bool {
	switch {
	case r.branch != 0 && r.guaranteedAt >= r.branch: // a queue that does not contain the job covers the owner
		return false
	case guaranteedAt&r.branch != 0:
		return true
	}
	return r.hasLowerPriority && r.guaranteedAt&^ownedAt == 0
}

// spare restores the matching claims if the job then needs no further victims. It returns the search
// for the remaining claims.
func (t *claimTakeover) spare(best *preemptionSearch, matches func(*activeClaim) bool) *preemptionSearch {
	claims := slices.DeleteFunc(slices.Clone(t.taken), func(c *activeClaim) bool { return !matches(c) })
	if len(claims) == 0 {
		return best
	}
	isAsGood := func(s *preemptionSearch) bool { return len(s.chosen) <= len(best.chosen) }
	if s := t.searchWithout(claims, isAsGood); s != nil {
		return s
	}
	return best
}

// searchWithout restores some claims and searches again. If the result is not acceptable, it lifts the
// claims again and returns nil.
func (t *claimTakeover) searchWithout(claims []*activeClaim, accepts func(*preemptionSearch) bool) *preemptionSearch {
	for _, c := range claims {
		t.restoreClaim(c)
	}
	if s := t.search(); s != nil && accepts(s) {
		t.taken = slices.DeleteFunc(t.taken, func(c *activeClaim) bool { return c.withheld })
		return s
	}
	for _, c := range claims {
		t.releaseClaim(c)
		t.setClaimCharged(c, false)
	}
	return nil
}

// search places the job at its minimum size on the capacity without the lifted claims.
func (t *claimTakeover) search() *preemptionSearch {
	t.takeovers.searches++
	inside, _, ok := t.restrictToReservation(t.job)
	if !ok {
		return nil
	}
	p := t.preemptorFor(inside)
	p.beginSearches()
	defer p.endSearches()
	return p.findVictims(inside.fixedAtSizeStep(0))
}

func sharesNode(a, b []nodeResources) bool {
	return slices.ContainsFunc(a, func(x nodeResources) bool {
		return slices.ContainsFunc(b, func(y nodeResources) bool { return x.node == y.node })
	})
}
