package btree

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// checkDiffMatchesModel compares the result of Diff with the difference between the reference maps of two
// versions.
func (v treeVersion) checkDiffMatchesModel(t *rapid.T, older treeVersion) {
	all := maps.Clone(older.want)
	maps.Copy(all, v.want)
	var want []Change[int]
	for _, key := range slices.Sorted(maps.Keys(all)) {
		c := Change[int]{Key: key}
		c.Old, c.InOld = older.want[key]
		c.New, c.InNew = v.want[key]
		if c.InOld != c.InNew || c.Old != c.New {
			want = append(want, c)
		}
	}
	if got := slices.Collect(Diff(older.tree, v.tree)); !slices.Equal(got, want) {
		t.Fatalf("Diff() = %v, want %v", got, want)
	}
}

// TestDiffSkipsSharedSubtrees fills a tree with NaN values. NaN is not equal to itself, so every
// entry that Diff compares shows up as a change.
func TestDiffSkipsSharedSubtrees(t *testing.T) {
	zero := 0.0
	txn := NewTxn(New[float64]())
	for i := range 50 * maxEntries * maxEntries {
		txn.Insert(fmt.Appendf(nil, "%08d", i), zero/zero)
	}
	older := txn.Commit()
	txn = NewTxn(older)
	txn.Insert([]byte("00020000x"), 1)
	if n := len(slices.Collect(Diff(older, txn.Commit()))); n == 0 || n > 3*maxEntries {
		t.Errorf("Diff() after one insert yielded %d entries, want 1 to %d", n, 3*maxEntries)
	}
}

// TestMergedIterationOverTwoTreesIsOrdered checks merged iteration from any start key and in both
// directions.
func TestMergedIterationOverTwoTreesIsOrdered(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key := func(n int) []byte { return fmt.Appendf(nil, "%04d", n) }
		from, reverse := rapid.IntRange(-1, 300).Draw(t, "from"), rapid.Bool().Draw(t, "back")
		txns := []*Txn[int]{NewTxn(New[int]()), NewTxn(New[int]())}
		var want []int
		for n, in := range rapid.SliceOfN(rapid.IntRange(0, 2), 0, 300).Draw(t, "trees") {
			if in == len(txns) {
				continue
			}
			if txns[in].Insert(key(n), n); from < 0 || n != from && n < from == reverse {
				want = append(want, n)
			}
		}
		if reverse {
			slices.Reverse(want)
		}
		var start []byte
		if from >= 0 {
			start = key(from)
		}
		if got := slices.Collect(MergeValues(txns[0].Commit(), txns[1].Commit(), start, reverse)); !slices.Equal(got, want) {
			t.Fatalf("MergeValues() = %v, want %v", got, want)
		}
	})
}
