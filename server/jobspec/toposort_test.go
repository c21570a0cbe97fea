package jobspec_test

import (
	"slices"
	"testing"

	"llmos/server/jobspec"
)

func TestTopologicalSortPutsDependenciesFirst(t *testing.T) {
	for _, c := range []struct {
		waits [][]int
		want  []int
	}{
		{nil, nil},
		{[][]int{{}, {-1}, nil}, []int{0, 1, 2}},
		{[][]int{{2}, {}, {}, {0}}, []int{1, 2, 0, 3}},
		{[][]int{{3, 3}, {0}, {}, {}}, []int{2, 3, 0, 1}},
		{[][]int{{1}, {0}, {}, {1}, {4}}, []int{2}},
	} {
		if got := jobspec.TopologicalOrder(c.waits); !slices.Equal(got, c.want) {
			t.Errorf("TopologicalOrder(%v) = %v, want %v", c.waits, got, c.want)
		}
	}
}

// TestTopologicalOrderScalesToLongChains sorts a chain of 200,000 dependencies. A quadratic
// algorithm would time out.
func TestTopologicalOrderScalesToLongChains(t *testing.T) {
	deps := make([][]int, 200_000)
	for i := range deps[:len(deps)-1] {
		deps[i] = []int{i + 1}
	}
	got := jobspec.TopologicalOrder(deps)
	if len(got) != len(deps) || got[0] != len(deps)-1 || got[len(got)-1] != 0 {
		t.Errorf("TopologicalOrder() returned %d nodes from %d to %d, want 200000 nodes from 199999 to 0", len(got), got[0], got[len(got)-1])
	}
}
