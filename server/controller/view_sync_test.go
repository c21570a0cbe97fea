package controller

import (
	"cmp"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestSortedSetStaysSortedAfterUpdates(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var list []int
		want := map[int]bool{}
		for range rapid.IntRange(0, 60).Draw(t, "steps") {
			member, wanted := rapid.IntRange(0, 20).Draw(t, "member"), rapid.Bool().Draw(t, "wanted")
			list = updateSorted(list, member, cmp.Compare[int], wanted)
			if want[member] = true; !wanted {
				delete(want, member)
			}
			if sorted := slices.Sorted(maps.Keys(want)); !slices.Equal(list, sorted) {
				t.Fatalf("updateSorted() = %v, want %v", list, sorted)
			}
		}
	})
}
