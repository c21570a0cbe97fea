package btree

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// version pairs a tree with a map of the entries that the tree must contain.
type version struct {
	tree *Tree[int]
	want map[string]int
}

// TestTreeMatchesReferenceMapUnderRandomTransactions applies random transactions to a tree and to a reference
// map. The tree must have the same entries in sorted order, and earlier versions of the tree must
// not change.
func TestTreeMatchesReferenceMapUnderRandomTransactions(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		versions := []version{{New[int](), map[string]int{}}}
		for round := range rapid.IntRange(1, 8).Draw(t, "transactions") {
			from := versions[rapid.IntRange(0, len(versions)-1).Draw(t, "from")]
			txn, want := NewTxn(from.tree), maps.Clone(from.want)
			for range rapid.IntRange(0, 4).Draw(t, "runs") {
				write(t, txn, want, round)
			}
			versions = append(versions, version{txn.Commit(), want})
		}
		for _, v := range versions {
			v.check(t)
			v.checkDiff(t, versions[rapid.IntRange(0, len(versions)-1).Draw(t, "other")])
		}
	})
}

// write inserts or deletes a random series of keys, in sequential or scattered order.
func write(t *rapid.T, txn *Txn[int], want map[string]int, value int) {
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
			t.Fatalf("%s had %d, %t, and %d, %t is due", key, old, ok, existed, found)
		}
	}
}

func (v version) check(t *rapid.T) {
	keys := slices.Sorted(maps.Keys(v.want))
	if v.tree.Len() != len(keys) {
		t.Fatalf("%d entries where %d are due", v.tree.Len(), len(keys))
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
		{"from " + bound, v.walked(t, root.AscendFrom([]byte(bound))), keys[at:]},
		{"before " + bound, v.walked(t, root.DescendBefore([]byte(bound))), reverse},
		{"backwards", v.walked(t, root.DescendBefore(nil)), all},
		{"below " + prefix, v.walked(t, root.WithPrefix([]byte(prefix))), below},
	} {
		if !slices.Equal(c.got, c.want) {
			t.Fatalf("%s: %q, and %q is due", c.name, c.got, c.want)
		}
	}
	if value, ok := v.tree.Get([]byte(bound)); ok != (at < len(keys) && keys[at] == bound) || value != v.want[bound] {
		t.Fatalf("%s is %d, %t", bound, value, ok)
	}
	full(t, root, true)
}

// walked returns the keys that an iterator yields, and checks each value against the reference map.
func (v version) walked(t *rapid.T, walk func(func(string, int) bool)) (keys []string) {
	for key, value := range walk {
		if want, ok := v.want[key]; !ok || value != want {
			t.Fatalf("%s is %d, and %d is due", key, value, want)
		}
		keys = append(keys, key)
	}
	return keys
}

// full checks that no node in the subtree has too many keys and that only the root is empty. It
// returns the depth of the subtree.
func full(t *rapid.T, n *Node[int], root bool) (depth int) {
	if n.keys.len() > maxEntries || n.keys.len() == 0 && !root {
		t.Fatalf("a node has %d keys", n.keys.len())
	}
	for i, kid := range n.children {
		if below := full(t, kid, false); i > 0 && below != depth {
			t.Fatal("leaves lie at several depths")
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
		t.Errorf("%d entries make %d leaves", maxEntries*maxEntries, len(root.children))
	}
}
