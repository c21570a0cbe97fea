package scheduler

import (
	"cmp"
	"slices"

	"llmos/server/scheduler/fairshare"
)

// This file searches the candidates of one job for a cheap set of victims, and tests each set on a
// trial placement.

const (
	minCandidateNodes     = 256  // lower bound on the nodes considered
	candidateNodesPerTask = 4    // nodes considered per task of the gang
	maxVictimCandidates   = 1024 // candidates considered, unless candidatesPerTask allows more
	candidatesPerTask     = 16
)

// The tiers of victims, in the order of preference.
const (
	tierShrink = iota
	tierStop
	tierFair
	tierOwned
)

// preemptionSearch holds the state of one victim search.
type preemptionSearch struct {
	*preemptor
	job          *Job        // the job with fixed task counts
	focus        *Job        // job, possibly restricted to the device model whose users are the candidates
	groups       []taskGroup // roles of focus
	largestShape taskShape   // shape of the role with the largest request per task
	demand       fairshare.Demand

	// These fields select the candidates. The charge of the actual placement decides whether a set
	// of candidates is accepted.
	guaranteedAt fairshare.Levels // queues whose quota covers demand without any eviction
	ownedAt      fairshare.Levels // queues that would own the job
	levels       fairshare.Levels // queues that reclaim in this search
	lacksQuota   bool             // a quota rejects demand without any eviction
	anyBorrower  bool             // any job of a borrowing queue is a candidate; see reclaimSearch

	victims []preemptionVictim
	trial   *trialCapacity

	chosen    []int           // the result, as ascending indexes in victims
	placement []nodeResources // resources of each rank after the chosen victims have stopped
}

func (p *preemptor) newSearch(job, focus *Job) *preemptionSearch {
	s := &preemptionSearch{preemptor: p, job: job, focus: focus, demand: job.Demand(nil), groups: p.current.free.taskGroups(focus)}
	s.largestShape = sortLargestFirst(s.groups)[0].shape
	if p.hasQuotas() {
		s.guaranteedAt = p.guaranteedLevels(focus)
		s.ownedAt = p.levelsOnAnyModels(p.leaf, focus, p.rank.OwnedAt)
		s.levels = s.guaranteedAt
	}
	return s
}

// search sets s.chosen and s.placement, and reports whether it found a set of victims. The set is
// empty if the job fits once the leaving attempts have ended.
func (s *preemptionSearch) search() bool {
	if !s.collectCandidates() && !s.reclaimOnly && !s.inheritsVictims || !s.couldFreeEnoughGPUs() {
		return false
	}
	choose := s.chooseVictims
	if s.anyBorrower {
		choose = newReclaimSearch(s).chooseVictims
	}
	set, ok := choose()
	return ok && s.placeAfterStopping(set)
}

// buildTrial creates the trial from the nodes that have capacity for the job, or run a candidate or
// a leaving attempt. The resources of the leaving attempts are free in the trial.
func (s *preemptionSearch) buildTrial() {
	nodes := s.current.free.nodesFittingAnyGroup(s.current.free.taskGroups(s.job))
	for i := range s.victims {
		for _, k := range s.victims[i].frees {
			nodes = append(nodes, k.node)
		}
	}
	for _, at := range s.leaving {
		for _, k := range s.attemptResources(at) {
			nodes = append(nodes, k.node)
		}
	}
	s.builtTrial = true
	s.trial = s.newTrial(slices.DeleteFunc(nodes, func(node int32) bool { return !s.satisfiesConstraints(node) }))
	for _, at := range s.leaving {
		s.trial.adjustFreeAll(s.attemptResources(at), 1)
	}
	s.trial.setJob(s.job)
}

// chooseVictims searches for the cheapest set of victims that lets the job be placed. It returns
// indexes in s.victims.
func (s *preemptionSearch) chooseVictims() ([]int, bool) {
	nodes := s.cheapestNodesToClear()
	s.limitCandidates(nodes)
	s.buildTrial()
	if s.fitsAfterEvicting(nil) {
		return nil, true
	}
	orders := [][]int{s.victimsByCost(), s.withQuotaVictims(s.victimsByNode(nodes))}
	set, ok := ChooseCheapestVictims(s.costsAndTiers(), orders, s.fitsAfterEvicting)
	if !ok {
		return nil, false
	}
	set = s.withoutBystanders(set)
	s.minimizeShrinking(set)
	return set, true
}

// withoutBystanders removes from a sufficient set the victims on nodes that the job does not get.
// A search that reaches its limit on tests leaves such victims in the set.
func (s *preemptionSearch) withoutBystanders(set []int) []int {
	if len(set) <= maxExactSearchCandidates || !s.placeAfterStopping(set) {
		return set
	}
	used := map[int32]bool{}
	for i := range s.placement {
		used[s.placement[i].node] = true
	}
	for _, keepsQuotaVictims := range []bool{false, true} {
		fewer := slices.DeleteFunc(slices.Clone(set), func(i int) bool {
			v := &s.victims[i]
			inTheWay := slices.ContainsFunc(v.frees, func(k nodeResources) bool { return used[k.node] })
			return !inTheWay && (!keepsQuotaVictims || !v.freesQuota)
		})
		if s.fitsAfterEvicting(fewer) {
			return fewer
		}
	}
	return set
}

func (s *preemptionSearch) costsAndTiers() []VictimCandidate {
	candidates := make([]VictimCandidate, len(s.victims))
	for i := range s.victims {
		tier := tierStop
		switch {
		case s.victims[i].lostRanks != nil:
			tier = tierShrink
		case s.victims[i].kind == EvictFair:
			tier = tierFair
		case s.anyBorrower && s.guarantees.Protects(s.victims[i].portion, s.leaf, fairshare.AllLevels):
			tier = tierOwned
		}
		candidates[i] = VictimCandidate{Cost: s.victims[i].cost, Tier: tier}
	}
	return candidates
}

func (s *preemptionSearch) candidateLimit() int {
	return max(maxVictimCandidates, candidatesPerTask*s.job.taskCount())
}

// limitCandidates keeps the candidates on the first of the given nodes, and some that free quota.
func (s *preemptionSearch) limitCandidates(nodes []int32) {
	limit := s.candidateLimit()
	order := s.victimsByNode(nodes)
	order = s.withQuotaVictims(order[:min(len(order), limit)])
	order = order[:min(len(order), 2*limit)]
	slices.Sort(order)
	for to, from := range order {
		s.victims[to] = s.victims[from]
	}
	s.victims = s.victims[:len(order)]
}

// withQuotaVictims appends to order the other candidates that free quota.
func (s *preemptionSearch) withQuotaVictims(order []int) []int {
	listed := make([]bool, len(s.victims))
	for _, i := range order {
		listed[i] = true
	}
	for i := range s.victims {
		if s.victims[i].freesQuota && !listed[i] {
			order = append(order, i)
		}
	}
	return order
}

// cheapestNodesToClear returns the nodes with the lowest victim cost per usable GPU, cheapest
// first.
func (s *preemptionSearch) cheapestNodesToClear() []int32 {
	type price struct{ lost, useful float64 }
	prices := map[int32]*price{}
	var nodes []int32
	for i := range s.victims {
		v := &s.victims[i]
		if i+1 < len(s.victims) && s.victims[i+1].run == v.run { // use the attempt's stop entry, which follows
			continue
		}
		last := int32(-1)
		for j := range v.frees {
			node := v.frees[j].node
			if !s.mayUseNode(node) {
				continue
			}
			p := prices[node]
			if p == nil {
				p = &price{}
				prices[node] = p
				nodes = append(nodes, node)
			}
			if node != last {
				p.lost += v.cost
			}
			last = node
			p.useful += s.usableGPUsIn(v.frees[j : j+1])
		}
	}
	slices.Sort(nodes)
	slices.SortStableFunc(nodes, func(x, y int32) int {
		return cmp.Compare(prices[x].lost*prices[y].useful, prices[y].lost*prices[x].useful)
	})
	return nodes[:min(len(nodes), max(minCandidateNodes, candidateNodesPerTask*s.job.taskCount()))]
}

// victimsByCost returns the indexes of the victims, sorted by cost per usable GPU.
func (s *preemptionSearch) victimsByCost() []int {
	order := make([]int, len(s.victims))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(x, y int) int {
		v, w := &s.victims[x], &s.victims[y]
		return cmp.Compare(v.cost*w.usableGPUs, w.cost*v.usableGPUs)
	})
	return order
}

// victimsByNode returns the indexes of the victims in an order that clears the given nodes one at a
// time.
func (s *preemptionSearch) victimsByNode(nodes []int32) []int {
	on := map[int32][]int{}
	for _, i := range s.victimsByCost() {
		for j, k := range s.victims[i].frees {
			if j == 0 || s.victims[i].frees[j-1].node != k.node {
				on[k.node] = append(on[k.node], i)
			}
		}
	}
	seen := make([]bool, len(s.victims))
	var order []int
	for _, node := range nodes {
		for _, i := range on[node] {
			if !seen[i] {
				seen[i] = true
				order = append(order, i)
			}
		}
	}
	return order
}

// fitsAfterEvicting reports whether the job can start once the victims in set have stopped, and is
// entitled to evict them.
func (s *preemptionSearch) fitsAfterEvicting(set []int) bool {
	set = s.withoutRedundantShrinks(set)
	s.adjustForVictims(set, 1)
	undoMark := len(s.trial.free.undoLog)
	ok := s.trial.mayFit() && s.quotaAdmits(s.demand) && s.placeInTrial(set) != nil
	s.trial.free.rollback(undoMark)
	s.adjustForVictims(set, -1)
	return ok
}

// placeAfterStopping sets s.chosen and s.placement for the given victims, and reports whether the
// job could be placed.
func (s *preemptionSearch) placeAfterStopping(set []int) bool {
	s.chosen = s.withoutRedundantShrinks(set)
	s.adjustForVictims(s.chosen, 1)
	undoMark := len(s.trial.free.undoLog)
	entries := s.placeInTrial(s.chosen)
	s.placement = s.trial.resourcesOf(entries)
	s.trial.free.rollback(undoMark)
	s.adjustForVictims(s.chosen, -1)
	return entries != nil
}

// withoutRedundantShrinks returns set without the shrinks of attempts that set also stops.
func (s *preemptionSearch) withoutRedundantShrinks(set []int) []int {
	if !slices.ContainsFunc(set, func(i int) bool { return s.victims[i].lostRanks != nil }) {
		return set
	}
	stops := map[int]bool{}
	for _, i := range set {
		if v := &s.victims[i]; v.lostRanks == nil {
			stops[v.run] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(set), func(i int) bool {
		return s.victims[i].lostRanks != nil && stops[s.victims[i].run]
	})
}

// adjustForVictims releases (sign 1) or restores (sign -1) the resources and the charges of the
// victims in set.
func (s *preemptionSearch) adjustForVictims(set []int, sign int64) {
	for _, i := range set {
		v := &s.victims[i]
		s.trial.adjustFreeAll(v.frees, sign)
		if s.hasQuotas() {
			s.adjustCharge(v.run, s.releasedBy(v), -sign)
		}
	}
}

// placeInTrial places the job in the trial, on devices for which the job may evict the victims in
// set. If the first placement is rejected, each acceptable model is tried, and then a mix. The
// result is the undo log index of each rank, or nil. The victims must already be released.
func (s *preemptionSearch) placeInTrial(set []int) []int {
	entries := s.placeIfEntitled(s.job, set)
	if entries != nil || !s.recheckQuota {
		return entries
	}
	for _, model := range s.current.free.selectableModels(s.job) {
		narrow := s.job.restrictedToModel(model)
		if entries := s.placeIfEntitled(&narrow, set); entries != nil {
			return entries
		}
	}
	if !s.order.tree.HasModelQuota(s.leaf) || s.job.taskCount() < 2 {
		return nil
	}
	divided := s.trial.free.divideAmongFreeModels(s.job, func(d fairshare.Demand) bool { return s.isEntitled(d, set) })
	if divided == nil {
		return nil
	}
	return s.placeIfEntitled(divided, set)
}

func (s *preemptionSearch) placeIfEntitled(job *Job, set []int) []int {
	undoMark := len(s.trial.free.undoLog)
	entries, ok := s.trial.newPlacer().placeGang(job)
	if !ok || s.hasQuotas() && !s.isEntitled(s.trial.free.demandSince(undoMark), set) {
		s.trial.free.rollback(undoMark)
		return nil
	}
	return entries
}
