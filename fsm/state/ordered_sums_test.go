package state

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

type summableInt int

func (n summableInt) Plus(o summableInt) summableInt { return n + o }

// TestOrderedSumsMatchesReferenceMap adds and removes random keys, with key counts below and above
// maxLinearScanKeys.
func TestOrderedSumsMatchesReferenceMap(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		var s OrderedSums[int, summableInt]
		want, order := map[int]summableInt{}, []int{}
		for range rapid.IntRange(0, 60).Draw(r, "steps") {
			key := rapid.IntRange(0, 2*maxLinearScanKeys).Draw(r, "key")
			if rapid.IntRange(0, 4).Draw(r, "take") == 0 {
				if got := s.Take(key); got != want[key] {
					r.Fatalf("key %d had %d, want %d", key, got, want[key])
				}
				if _, known := want[key]; known {
					want[key] = 0
				}
				continue
			}
			if _, known := want[key]; !known {
				order = append(order, key)
			}
			s.Add(key, summableInt(key+1))
			want[key] += summableInt(key + 1)
		}
		var keys []int
		for _, sum := range s.All() {
			if keys = append(keys, sum.Key); sum.Sum != want[sum.Key] {
				r.Fatalf("key %d has %d, want %d", sum.Key, sum.Sum, want[sum.Key])
			}
		}
		if !slices.Equal(keys, order) {
			r.Fatalf("the keys came as %v and stand as %v", order, keys)
		}
	})
}
