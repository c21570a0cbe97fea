package clienttransfer

import (
	"slices"
	"testing"
)

func TestWorkersFollowCoresWithinBudget(t *testing.T) {
	for cores, want := range map[int][]int{2: {2, 2, 2}, 8: {8, 8, 6}, 128: {13, 7, 4, 2, 2, 1, 1}} {
		var budget workerBudget
		_, release := budget.reserve(cores)
		release()
		var got []int
		for range want {
			workers, _ := budget.reserve(cores)
			got = append(got, workers)
		}
		if !slices.Equal(got, want) {
			t.Errorf("concurrent transfers on %d cores got %v workers, want %v", cores, got, want)
		}
	}
}
