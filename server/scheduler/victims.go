package scheduler

import (
	"cmp"
	"slices"
)

// This file selects a cheap set of preemption victims. The search is independent of nodes, jobs and
// queues: the caller supplies costs and a function that tests whether a set is sufficient.
//
// Finding the cheapest sufficient set is a covering problem, which is hard in general.
// ChooseCheapestVictims takes candidates greedily in several orders and then removes unnecessary
// members, most expensive first. With few candidates, an exact search follows.

// maxExactSearchCandidates is the largest number of candidates for which the search is exact,
// provided that MaxVictimSetTests is not reached.
const maxExactSearchCandidates = 12

// MaxVictimSetTests limits the sets that one ChooseCheapestVictims call tests.
const MaxVictimSetTests = 512

// VictimCandidate is a possible victim for ChooseCheapestVictims.
type VictimCandidate struct {
	Cost float64 // non-negative cost of the eviction, in any unit
	Tier int     // all candidates of a lower tier are tried first
}

// ChooseCheapestVictims returns the cheapest set that it finds for which sufficient returns true,
// as ascending indexes in candidates. ok is false if even all candidates are insufficient, or if no
// set was found within MaxVictimSetTests tests.
//
// sufficient should be monotonic: a superset of a sufficient set is also sufficient. Otherwise, the
// result is sufficient but may not be small. sufficient must not retain the slice.
//
// Each element of orders is a permutation of some or all candidates, and is searched for the
// shortest sufficient prefix. Among sets of equal cost, the first set found wins.
func ChooseCheapestVictims(candidates []VictimCandidate, orders [][]int, sufficient func(set []int) bool) (set []int, ok bool) {
	c := &victimSetSearch{candidates: candidates, sufficient: sufficient, bestCost: -1}
	for _, order := range orders {
		c.findShortestPrefix(c.sortByTier(order))
	}
	if c.bestCost >= 0 && len(candidates) <= maxExactSearchCandidates {
		c.searchExhaustively()
	}
	slices.Sort(c.bestSet)
	return c.bestSet, c.bestCost >= 0
}

type victimSetSearch struct {
	candidates []VictimCandidate
	sufficient func(set []int) bool
	tests      int
	bestSet    []int
	bestCost   float64 // cost of bestSet; negative until a set is found
}

func (s *victimSetSearch) isSufficient(set []int) bool {
	if s.tests >= MaxVictimSetTests {
		return false
	}
	s.tests++
	return s.sufficient(set)
}

func (s *victimSetSearch) setCost(set []int) float64 {
	sum := 0.0
	for _, i := range set {
		sum += s.candidates[i].Cost
	}
	return sum
}

// sortByTier returns a copy of order, stably sorted by ascending tier.
func (s *victimSetSearch) sortByTier(order []int) []int {
	order = slices.Clone(order)
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(s.candidates[a].Tier, s.candidates[b].Tier) })
	return order
}

// findShortestPrefix finds the shortest sufficient prefix of order, removes redundant members, and
// keeps the result if it is the cheapest so far.
func (s *victimSetSearch) findShortestPrefix(order []int) {
	if !s.isSufficient(order) {
		return
	}
	low, high := 0, len(order) // invariant: order[:high] is sufficient
	for step := 1; low < high; step *= 2 {
		at := min(low+step, high) // the prefix is usually short, so start with an exponential search
		if at == high || s.isSufficient(order[:at]) {
			high = at
			break
		}
		low = at
	}
	for low+1 < high {
		middle := (low + high) / 2
		if s.isSufficient(order[:middle]) {
			high = middle
		} else {
			low = middle
		}
	}
	s.keepIfCheaper(s.dropRedundant(order[:high]))
}

// dropRedundant returns set without unnecessary members. Members are tried for removal by
// descending tier, then by descending cost.
func (s *victimSetSearch) dropRedundant(set []int) []int {
	set = slices.Clone(set)
	byCost := slices.Clone(set)
	slices.SortStableFunc(byCost, func(a, b int) int {
		x, y := &s.candidates[a], &s.candidates[b]
		return cmp.Or(cmp.Compare(y.Tier, x.Tier), cmp.Compare(y.Cost, x.Cost))
	})
	// After a success, twice as many members are tried at once. A long prefix with few necessary
	// members then stays within the limit on tests.
	dropped := make([]bool, len(s.candidates))
	for batch := 1; len(byCost) > 0 && s.tests < MaxVictimSetTests; {
		batch = min(batch, len(byCost))
		clear(dropped)
		for _, i := range byCost[:batch] {
			dropped[i] = true
		}
		without := slices.DeleteFunc(slices.Clone(set), func(i int) bool { return dropped[i] })
		switch {
		case s.isSufficient(without):
			set, byCost = without, byCost[batch:]
			batch *= 2
		case batch == 1:
			byCost = byCost[1:]
		default:
			batch /= 2
		}
	}
	return set
}

func (s *victimSetSearch) keepIfCheaper(set []int) {
	if cost := s.setCost(set); s.bestCost < 0 || cost < s.bestCost {
		s.bestSet, s.bestCost = set, cost
	}
}

// searchExhaustively tests the subsets that cost less than the best set, cheapest members first.
// Candidates in a higher tier than any member of the best set are skipped.
func (s *victimSetSearch) searchExhaustively() {
	tier := 0
	for _, i := range s.bestSet {
		tier = max(tier, s.candidates[i].Tier)
	}
	var order []int
	for i := range s.candidates {
		if s.candidates[i].Tier <= tier {
			order = append(order, i)
		}
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(s.candidates[a].Cost, s.candidates[b].Cost) })
	s.searchSupersets(order, nil, 0)
}

func (s *victimSetSearch) searchSupersets(rest, set []int, cost float64) {
	for at, i := range rest {
		more := cost + s.candidates[i].Cost
		if more >= s.bestCost || s.tests >= MaxVictimSetTests {
			return // later candidates cost at least as much
		}
		with := append(slices.Clone(set), i)
		if s.isSufficient(with) {
			s.keepIfCheaper(with)
			continue
		}
		s.searchSupersets(rest[at+1:], with, more)
	}
}
