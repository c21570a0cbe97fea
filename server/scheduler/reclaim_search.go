package scheduler

import (
	"cmp"
	"slices"
	"sort"

	"llmos/server/scheduler/fairshare"
)

// Limits of one reclaimSearch.
const (
	maxReclaimNodeVisits       = 8192 // attempts to make room for a task on a node
	maxExhaustiveReclaimSize   = 32   // candidates for which all sets are searched
	maxExhaustiveReclaimTrials = 4096 // sets tested in that search
)

// reclaimSearch searches for victims among all jobs of the queues that borrow, and among all tasks
// of their elastic jobs. A queue may lose only as much as it borrows, so the candidates cannot all
// be evicted together, as ChooseCheapestVictims assumes.
type reclaimSearch struct {
	*preemptionSearch
	losses     []fairshare.Loss // by index in victims
	preferred  []int            // indexes in victims, in the order of preference
	onNode     map[int32][]int  // preferred, by node
	roles      []taskGroup      // roles of focus in the trial, largest first
	nodeVisits int
	trials     int
}

func (s *preemptionSearch) lossOf(v *preemptionVictim) fairshare.Loss {
	return s.guarantees.NewLoss(v.run, s.releasedBy(v))
}

func newReclaimSearch(s *preemptionSearch) *reclaimSearch {
	r := &reclaimSearch{preemptionSearch: s, preferred: s.victimsByCost(), onNode: map[int32][]int{}}
	for i := range s.victims {
		r.losses = append(r.losses, s.lossOf(&s.victims[i]))
	}
	candidates := s.costsAndTiers()
	slices.SortStableFunc(r.preferred, func(a, b int) int { return cmp.Compare(candidates[a].Tier, candidates[b].Tier) })
	for _, i := range r.preferred {
		for _, k := range s.victims[i].frees {
			if s.mayUseNode(k.node) && !slices.Contains(r.onNode[k.node], i) {
				r.onNode[k.node] = append(r.onNode[k.node], i)
			}
		}
	}
	return r
}

// chooseVictims returns an allowed set of victims that lets the job start, as ascending indexes in
// r.victims.
func (r *reclaimSearch) chooseVictims() ([]int, bool) {
	r.buildTrial()
	r.roles = sortLargestFirst(r.trial.free.taskGroups(r.focus))
	if !r.hasRoomAfterEvicting(r.preferred) {
		return nil, false
	}
	for _, nodes := range r.splitByDomain(r.nodesByLoss()) {
		if set, ok := r.clearNodes(nodes); ok {
			return r.withoutUnnecessary(set), true
		}
	}
	if len(r.victims) <= maxExhaustiveReclaimSize {
		if set, ok := r.searchSupersets(nil, r.preferred); ok {
			return r.withoutUnnecessary(set), true
		}
	}
	return nil, false
}

// isAllowed reports whether set leaves every queue its guarantee, and every attempt that shrinks
// its minimum size.
func (r *reclaimSearch) isAllowed(set []int) bool {
	losses := make([]fairshare.Loss, 0, len(set))
	lostRanks := map[int][]int{}
	var shrinking []int
	for _, i := range r.withoutRedundantShrinks(set) {
		losses = append(losses, r.losses[i])
		if v := &r.victims[i]; v.lostRanks != nil {
			if lostRanks[v.run] == nil {
				shrinking = append(shrinking, v.run)
			}
			lostRanks[v.run] = append(lostRanks[v.run], v.lostRanks...)
		}
	}
	for _, at := range shrinking {
		run := &r.snapshot.Running[at]
		if less, _ := compareCounts(run.countsWithoutRanks(lostRanks[at]), run.roleCounts(), run.Elastic); !less {
			return false
		}
	}
	return r.guarantees.AllowsLosses(r.leaf, losses)
}

// hasRoomAfterEvicting reports whether evicting set frees enough capacity and quota, whether or not
// the job is entitled to the victims. If the result is false, no subset of set is sufficient.
func (r *reclaimSearch) hasRoomAfterEvicting(set []int) bool {
	set = r.withoutRedundantShrinks(set)
	r.adjustForVictims(set, 1)
	defer r.adjustForVictims(set, -1)
	return r.trial.mayFit() && r.quotaAdmits(r.demand) && r.coversNewLevels() && r.trial.gangFits(r.job)
}

// coversNewLevels reports whether the released victims bring the job within a quota that only this
// search relies on, if there is such a quota.
func (r *reclaimSearch) coversNewLevels() bool {
	added := r.levels &^ r.guaranteedAt
	return added == 0 || r.guaranteedLevels(r.job)&added != 0
}

// nodesByLoss returns the nodes on which victims can make room for a task. The nodes on which the
// victims have the fewest GPUs come first, because the queues can lose only a limited amount.
func (r *reclaimSearch) nodesByLoss() (nodes []int32) {
	shares, costs := map[int32]int64{}, map[int32]float64{}
	for _, node := range r.trial.mainIndex {
		var victims []int
		for _, g := range r.roles {
			if victims == nil {
				victims = r.makeRoom(nil, node, &g.shape)
			}
		}
		for _, i := range victims {
			shares[node] += r.releasedBy(&r.victims[i]).Share
			costs[node] += r.victims[i].cost
		}
		if victims != nil {
			nodes = append(nodes, node)
		}
	}
	slices.SortStableFunc(nodes, func(a, b int32) int {
		return cmp.Or(cmp.Compare(shares[a], shares[b]), cmp.Compare(costs[a], costs[b]))
	})
	return nodes
}

// splitByDomain groups the nodes by the domain that must contain the whole gang, in their order.
func (r *reclaimSearch) splitByDomain(nodes []int32) (domains [][]int32) {
	if r.job.Within == "" && !r.job.OneNetwork {
		return [][]int32{nodes}
	}
	index := map[string]int{}
	for _, node := range nodes {
		spec := &r.current.free.specs[node]
		name, _ := spec.domainName(r.job.Within)
		if r.job.OneNetwork {
			name += "\x00" + spec.Labels[NetworkLabel]
		}
		if _, known := index[name]; !known {
			index[name] = len(domains)
			domains = append(domains, nil)
		}
		domains[index[name]] = append(domains[index[name]], node)
	}
	return domains
}

// clearNodes makes room for one task after another on the given nodes, until the job can start.
func (r *reclaimSearch) clearNodes(nodes []int32) (set []int, ok bool) {
	for g := range r.roles {
		needed := r.roles[g].count
		for _, node := range nodes {
			for needed > 0 && r.nodeVisits < maxReclaimNodeVisits {
				r.nodeVisits++
				more := r.makeRoom(set, node, &r.roles[g].shape)
				if more == nil {
					break
				}
				needed--
				set = append(set, more...)
				if r.fitsAfterEvicting(set) {
					return set, true
				}
			}
		}
	}
	for _, i := range r.preferred {
		if len(set) >= r.candidateLimit() {
			break
		}
		if r.victims[i].freesQuota && !slices.Contains(set, i) && r.isAllowed(append(set, i)) {
			set = append(set, i)
		}
	}
	return set, r.fitsAfterEvicting(set)
}

// makeRoom returns the victims that, in addition to set, let one more task fit on the node. It
// returns nil if it finds no such victims that are allowed.
func (r *reclaimSearch) makeRoom(set []int, node int32, shape *taskShape) []int {
	var evicted, rest []int
	for _, i := range r.onNode[node] {
		if slices.Contains(set, i) {
			evicted = append(evicted, i)
		} else {
			rest = append(rest, i)
		}
	}
	before := r.tasksThatFit(evicted, node, shape)
	if before > 0 && r.job.OnePerNode {
		return nil
	}
	makesRoom := func(more []int) bool { return r.tasksThatFit(slices.Concat(evicted, more), node, shape) > before }
	for len(rest) > 0 && makesRoom(rest) {
		more := slices.Clone(rest)
		for k := len(more) - 1; k >= 0; k-- {
			if fewer := slices.Concat(more[:k], more[k+1:]); makesRoom(fewer) {
				more = fewer
			}
		}
		if r.isAllowed(slices.Concat(set, more)) {
			return more
		}
		refused := sort.Search(len(more), func(k int) bool { return !r.isAllowed(slices.Concat(set, more[:k+1])) })
		rest = slices.DeleteFunc(rest, func(i int) bool { return i == more[refused] })
	}
	return nil
}

// tasksThatFit returns the number of tasks that fit on the node once the victims in set are gone.
func (r *reclaimSearch) tasksThatFit(set []int, node int32, shape *taskShape) int32 {
	set = r.withoutRedundantShrinks(set)
	adjust := func(sign int64) {
		for _, i := range set {
			for k := range r.victims[i].frees {
				if part := &r.victims[i].frees[k]; part.node == node {
					r.trial.adjustFree(part, sign)
				}
			}
		}
	}
	adjust(1)
	defer adjust(-1)
	return r.trial.free.tasksThatFit(int(r.trial.localIndex[node]), shape)
}

// searchSupersets searches the allowed sets that consist of set and some members of rest.
func (r *reclaimSearch) searchSupersets(set, rest []int) ([]int, bool) {
	if r.fitsAfterEvicting(set) {
		return set, true
	}
	rest = slices.DeleteFunc(slices.Clone(rest), func(i int) bool { return !r.isAllowed(append(set, i)) })
	for k, i := range rest {
		r.trials++
		if r.trials > maxExhaustiveReclaimTrials || !r.hasRoomAfterEvicting(slices.Concat(set, rest[k:])) {
			break
		}
		if found, ok := r.searchSupersets(append(slices.Clone(set), i), rest[k+1:]); ok {
			return found, true
		}
	}
	return nil, false
}

// withoutUnnecessary removes the victims that a sufficient set does not need, and sorts the rest.
func (r *reclaimSearch) withoutUnnecessary(set []int) []int {
	search := victimSetSearch{candidates: r.costsAndTiers(), sufficient: r.fitsAfterEvicting}
	set = search.dropRedundant(r.withoutBystanders(r.withoutRedundantShrinks(set)))
	slices.Sort(set)
	return set
}
