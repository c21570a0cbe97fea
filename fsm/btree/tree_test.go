package btree

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// treeVersion pairs a tree with a map of the entries that the tree must contain.
type treeVersion struct {
	tree *Tree[int]
	want map[string]int
}

// TestTreeMatchesReferenceMapUnderRandomTransactions applies random transactions to a tree and to a
// reference map. The tree must have the same entries in sorted order, and earlier versions of the
// tree must not change.
func TestTreeMatchesReferenceMapUnderRandomTransactions(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		versions := []treeVersion{{New[int](), map[string]int{}}}
		for round := range rapid.IntRange(1, 8).Draw(t, "transactions") {
			from := versions[rapid.IntRange(0, len(versions)-1).Draw(t, "from")]
			txn, want := NewTxn(from.tree), maps.Clone(from.want)
			for range rapid.IntRange(0, 4).Draw(t, "runs") {
				writeRandomKeys(t, txn, want, round)
			}
			versions = append(versions, treeVersion{txn.Commit(), want})
		}
		for _, v := range versions {
			v.checkContentsMatchModel(t)
			v.checkDiffMatchesModel(t, versions[rapid.IntRange(0, len(versions)-1).Draw(t, "other")])
		}
	})
}

// writeRandomKeys inserts or deletes a random series of keys, in sequential or scattered order.
func writeRandomKeys(t *rapid.T, txn *Txn[int], want map[string]int, value int) {
	first, count := rapid.IntRange(0, 3000).Draw(t, "first"), rapid.IntRange(0, 1500).Draw(t, "count")
	step := rapid.SampledFrom([]int{1, -1, 7, 1009}).Draw(t, "step")
	gone := rapid.Bool().Draw(t, "delete")
	for i := range count {
		key := fmt.Sprintf("%04d", (first+i*step+3000*1500)%3000)
		existed, found := want[key]
		var old int
		var ok bool
		if gone {
			old, ok = txn.Delete([]byte(key))
			delete(want, key)
		} else {
			old, ok = txn.Insert([]byte(key), value)
			want[key] = value
		}
		if old != existed || ok != found {
			t.Fatalf("Insert() or Delete() of key %q returned the old value %d, %t, want %d, %t", key, old, ok, existed, found)
		}
	}
}

func (v treeVersion) checkContentsMatchModel(t *rapid.T) {
	keys := slices.Sorted(maps.Keys(v.want))
	if v.tree.Len() != len(keys) {
		t.Fatalf("Len() = %d, want %d", v.tree.Len(), len(keys))
	}
	bound := fmt.Sprintf("%04d", rapid.IntRange(0, 3001).Draw(t, "bound"))
	at, _ := slices.BinarySearch(keys, bound)
	prefix := bound[:rapid.IntRange(0, 4).Draw(t, "prefix")]
	below := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !strings.HasPrefix(key, prefix) })
	reverse := slices.Clone(keys[:at])
	slices.Reverse(reverse)
	all := slices.Clone(keys)
	slices.Reverse(all)
	root := v.tree.Root()
	for _, c := range []struct {
		name      string
		got, want []string
	}{
		{"from " + bound, v.collectKeys(t, root.AscendFrom([]byte(bound))), keys[at:]},
		{"before " + bound, v.collectKeys(t, root.DescendBefore([]byte(bound))), reverse},
		{"backwards", v.collectKeys(t, root.DescendBefore(nil)), all},
		{"below " + prefix, v.collectKeys(t, root.WithPrefix([]byte(prefix))), below},
	} {
		if !slices.Equal(c.got, c.want) {
			t.Fatalf("iterator %s yielded the keys %q, want %q", c.name, c.got, c.want)
		}
	}
	if value, ok := v.tree.Get([]byte(bound)); ok != (at < len(keys) && keys[at] == bound) || value != v.want[bound] {
		t.Fatalf("Get(%q) = %d, %t, want %d, %t", bound, value, ok, v.want[bound], at < len(keys) && keys[at] == bound)
	}
	checkNodeSizes(t, root, true)
}

// collectKeys returns the keys that an iterator yields, and checks each value against the reference
// map.
func (v treeVersion) collectKeys(t *rapid.T, walk func(func(string, int) bool)) (keys []string) {
	for key, value := range walk {
		if want, ok := v.want[key]; !ok || value != want {
			t.Fatalf("the iterator yielded key %q with value %d, want an existing key with value %d", key, value, want)
		}
		keys = append(keys, key)
	}
	return keys
}

// checkNodeSizes checks that no node in the subtree has too many keys and that only the root is
// empty. It returns the depth of the subtree.
func checkNodeSizes(t *rapid.T, n *Node[int], root bool) (depth int) {
	if n.keys.len() > maxEntries || n.keys.len() == 0 && !root {
		t.Fatalf("a tree node has %d keys, want 1 to %d", n.keys.len(), maxEntries)
	}
	for i, kid := range n.children {
		if below := checkNodeSizes(t, kid, false); i > 0 && below != depth {
			t.Fatalf("sibling subtrees have the depths %d and %d, want all leaves at the same depth", below, depth)
		} else {
			depth = below
		}
	}
	return depth + 1
}

func TestSequentialInsertsFillLeaves(t *testing.T) {
	txn := NewTxn(New[int]())
	for i := range maxEntries * maxEntries {
		txn.Insert(fmt.Appendf(nil, "%08d", i), i)
	}
	root := txn.Commit().Root()
	if len(root.children) != maxEntries || root.children[0].children != nil || root.children[0].keys.len() != maxEntries {
		t.Errorf("%d sequential inserts produced %d children of the root, want %d full leaves",
			maxEntries*maxEntries, len(root.children), maxEntries)
	}
}
