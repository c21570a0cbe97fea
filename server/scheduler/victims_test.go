package scheduler_test

import (
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

func TestPreemptionVictimChoiceMatchesBruteForce(t *testing.T) {
	t.Run("cheapest set", testCheapestVictimsMatchBruteForce)
	t.Run("queue trees", testReclaimMatchesOracle)
}

// testCheapestVictimsMatchBruteForce compares the chosen victims with all subsets. The set
// must be sufficient and minimal and, if there are few candidates, the cheapest.
func testCheapestVictimsMatchBruteForce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 9).Draw(t, "candidates")
		candidates := make([]scheduler.VictimCandidate, n)
		capacity := make([][]int, n) // capacity that each candidate frees on each of three nodes
		order := make([]int, n)
		for i := range candidates {
			candidates[i].Cost = float64(rapid.IntRange(1, 50).Draw(t, "cost"))
			capacity[i] = []int{rapid.IntRange(0, 4).Draw(t, "a"), rapid.IntRange(0, 4).Draw(t, "b"), rapid.IntRange(0, 4).Draw(t, "c")}
			order[i] = i
		}
		need := rapid.IntRange(1, 8).Draw(t, "need")
		sufficient := func(set []int) bool { // A set is sufficient if it frees enough capacity on one node.
			for node := range 3 {
				sum := 0
				for _, i := range set {
					sum += capacity[i][node]
				}
				if sum >= need {
					return true
				}
			}
			return false
		}
		best := -1.0
		for mask := range 1 << n {
			var set []int
			cost := 0.0
			for i := range n {
				if mask&(1<<i) != 0 {
					set, cost = append(set, i), cost+candidates[i].Cost
				}
			}
			if len(set) > 0 && sufficient(set) && (best < 0 || cost < best) {
				best = cost
			}
		}
		set, ok := scheduler.ChooseCheapestVictims(candidates, [][]int{order}, sufficient)
		if ok != (best >= 0) {
			t.Fatalf("ChooseCheapestVictims() found a set = %v, want the opposite; brute force found cost %v (negative means no set)", ok, best)
		}
		if !ok {
			return
		}
		cost := 0.0
		for _, i := range set {
			cost += candidates[i].Cost
		}
		if !sufficient(set) || cost != best {
			t.Fatalf("ChooseCheapestVictims() = %v with cost %v, want a sufficient set with cost %v", set, cost, best)
		}
	})
}

// TestPreemptionShrinksElasticJobsBeforeStoppingAnyJob checks that jobs that can shrink are chosen
// before any job is stopped, even at a higher cost.
func TestPreemptionShrinksElasticJobsBeforeStoppingAnyJob(t *testing.T) {
	candidates := []scheduler.VictimCandidate{{Cost: 1, Tier: 1}, {Cost: 5}, {Cost: 7}}
	set, ok := scheduler.ChooseCheapestVictims(candidates, [][]int{{0, 1, 2}}, func(set []int) bool { return len(set) >= 2 })
	if !ok || len(set) != 2 || set[0] != 1 || set[1] != 2 {
		t.Fatalf("ChooseCheapestVictims() = %v, want the shrinkable candidates [1 2]", set)
	}
}

// TestPreemptionVictimSearchIsBounded checks that the number of evaluated sets stays small
// with 5,000 candidates.
func TestPreemptionVictimSearchIsBounded(t *testing.T) {
	candidates := make([]scheduler.VictimCandidate, 5000)
	order := make([]int, len(candidates))
	for i := range candidates {
		candidates[i].Cost, order[i] = float64(i%17), i
	}
	tests := 0
	set, ok := scheduler.ChooseCheapestVictims(candidates, [][]int{order}, func(set []int) bool { tests++; return len(set) >= 2000 })
	if !ok || len(set) < 2000 || tests > scheduler.MaxVictimSetTests {
		t.Fatalf("ChooseCheapestVictims() returned %d victims after %d evaluations, want at least 2000 after at most %d", len(set), tests, scheduler.MaxVictimSetTests)
	}
}
