// Package btree implements a persistent ordered map with byte-string keys. A transaction copies the
// nodes that it changes, so earlier versions stay unchanged and share all other nodes.
//
// The map is a B-tree with many entries per node to save memory, because the state of a cluster
// with a long queue consists mostly of these trees.
package btree

import (
	"iter"
	"slices"
)

// maxEntries is the maximum number of entries in a leaf, and of children in an inner node.
const maxEntries = 32

// Tree is an immutable version of the map. It is safe for concurrent use.
type Tree[V any] struct {
	root *Node[V]
	size int
}

// Node is the root of a tree or subtree.
type Node[V any] struct {
	owner *ownerToken
	// In a leaf, keys holds the entry keys in ascending order. In an inner node, keys holds one
	// separator per child, which is greater than every key of the previous child and not greater
	// than any key of its own child. The separator of the first child is unused.
	keys     packedKeys
	values   []V        // set only in a leaf
	children []*Node[V] // nil in a leaf
}

// ownerToken identifies the transaction that created a node and may modify the node in place.
type ownerToken struct{ _ byte }

// New returns an empty tree.
func New[V any]() *Tree[V] { return &Tree[V]{root: &Node[V]{}} }

// Len returns the number of entries.
func (t *Tree[V]) Len() int { return t.size }

// Get returns the value for key and whether the key exists.
func (t *Tree[V]) Get(key []byte) (V, bool) { return t.root.Get(key) }

// Root returns the root node for iteration.
func (t *Tree[V]) Root() *Node[V] { return t.root }

// searchLeaf returns the index of the first key in a leaf that is not less than key, and whether
// that key is an exact match.
func (n *Node[V]) searchLeaf(key []byte) (int, bool) {
	low, high := 0, n.keys.len()
	for low < high {
		if mid := int(uint(low+high) / 2); n.keys.at(mid) < string(key) {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low, low < n.keys.len() && n.keys.at(low) == string(key)
}

// childIndex returns the index of the child whose range covers key.
func (n *Node[V]) childIndex(key []byte) int {
	low, high := 1, n.keys.len()
	for low < high {
		if mid := int(uint(low+high) / 2); n.keys.at(mid) <= string(key) {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low - 1
}

// Get returns the value for key in the subtree n, and whether the key exists.
func (n *Node[V]) Get(key []byte) (v V, ok bool) {
	for n.children != nil {
		n = n.children[n.childIndex(key)]
	}
	i, ok := n.searchLeaf(key)
	if ok {
		v = n.values[i]
	}
	return v, ok
}

// AscendFrom iterates in ascending order over the entries whose keys are not less than key.
func (n *Node[V]) AscendFrom(key []byte) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) { n.ascend(key, yield) }
}

func (n *Node[V]) ascend(from []byte, yield func(string, V) bool) bool {
	if n.children == nil {
		for i, _ := n.searchLeaf(from); i < n.keys.len(); i++ {
			if !yield(n.keys.at(i), n.values[i]) {
				return false
			}
		}
		return true
	}
	for i := n.childIndex(from); i < len(n.children); i++ {
		if !n.children[i].ascend(from, yield) {
			return false
		}
		from = nil // all keys of later children are greater than from
	}
	return true
}

// DescendBefore iterates in descending order over the entries whose keys are less than key. A nil
// key yields all entries.
func (n *Node[V]) DescendBefore(key []byte) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) { n.descend(key, yield) }
}

func (n *Node[V]) descend(before []byte, yield func(string, V) bool) bool {
	last := n.keys.len() - 1
	if n.children == nil {
		if before != nil {
			last, _ = n.searchLeaf(before)
			last--
		}
		for i := last; i >= 0; i-- {
			if !yield(n.keys.at(i), n.values[i]) {
				return false
			}
		}
		return true
	}
	if before != nil {
		last = n.childIndex(before)
	}
	for i := last; i >= 0; i-- {
		if !n.children[i].descend(before, yield) {
			return false
		}
		before = nil // all keys of earlier children are less than before
	}
	return true
}

// WithPrefix iterates in ascending order over the entries whose keys start with prefix. A nil
// prefix yields all entries.
func (n *Node[V]) WithPrefix(prefix []byte) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		n.ascend(prefix, func(key string, v V) bool {
			return len(key) >= len(prefix) && key[:len(prefix)] == string(prefix) && yield(key, v)
		})
	}
}

// Txn builds the next version of a tree. A Txn is not safe for concurrent use, and must not be
// written to during iteration.
type Txn[V any] struct {
	root  *Node[V]
	size  int
	owner *ownerToken
}

// NewTxn starts a transaction based on t. As a method of Tree, it would make every package that
// reads a tree compile the methods of Txn.
func NewTxn[V any](t *Tree[V]) *Txn[V] {
	return &Txn[V]{root: t.root, size: t.size, owner: new(ownerToken)}
}

// Commit returns the tree with all writes applied. The transaction must not be written to
// afterwards.
func (t *Txn[V]) Commit() *Tree[V] { return &Tree[V]{root: t.root, size: t.size} }

// Get returns the value for key and whether the key exists.
func (t *Txn[V]) Get(key []byte) (V, bool) { return t.root.Get(key) }

// writableNode returns n if the transaction owns n, and otherwise an owned copy of n.
func (t *Txn[V]) writableNode(n *Node[V]) *Node[V] {
	if n.owner == t.owner {
		return n
	}
	return &Node[V]{owner: t.owner, keys: n.keys, values: cloneWithCapacity(n.values), children: cloneWithCapacity(n.children)}
}

// extraCapacity is the number of spare elements allocated when a node's slice is copied or grown.
const extraCapacity = 4

func cloneWithCapacity[T any](s []T) []T {
	if s == nil {
		return nil
	}
	return append(make([]T, 0, min(maxEntries, len(s)+extraCapacity)), s...)
}

// insertAt inserts v into s at index i. The capacity of s never grows beyond maxEntries.
func insertAt[T any](s []T, i int, v T) []T {
	if len(s) == cap(s) {
		s = append(make([]T, 0, min(maxEntries, len(s)+len(s)/2+extraCapacity)), s...)
	}
	return slices.Insert(s, i, v)
}

// Insert sets the value for key, and returns the previous value and whether the key existed.
func (t *Txn[V]) Insert(key []byte, v V) (old V, existed bool) {
	t.root = t.writableNode(t.root)
	old, existed, right := t.insert(t.root, key, v)
	if right != nil {
		t.root = &Node[V]{owner: t.owner, keys: packedKeys("").withKey(0, nil).withKey(1, []byte(right.keys.at(0))), children: []*Node[V]{t.root, right}}
	}
	if !existed {
		t.size++
	}
	return old, existed
}

// insert sets the value for key in the subtree n. If n splits, insert returns the new right
// sibling.
func (t *Txn[V]) insert(n *Node[V], key []byte, v V) (old V, existed bool, right *Node[V]) {
	if n.children == nil {
		i, found := n.searchLeaf(key)
		if found {
			old, n.values[i] = n.values[i], v
			return old, true, nil
		}
		into, right, i := t.splitIfFull(n, i)
		into.keys, into.values = into.keys.withKey(i, key), insertAt(into.values, i, v)
		return old, false, right
	}
	i := n.childIndex(key)
	n.children[i] = t.writableNode(n.children[i])
	old, existed, more := t.insert(n.children[i], key, v)
	if more == nil {
		return old, existed, nil
	}
	into, right, i := t.splitIfFull(n, i+1)
	into.keys, into.children = into.keys.withKey(i, []byte(more.keys.at(0))), insertAt(into.children, i, more)
	return old, existed, right
}

// splitIfFull splits n if n is full. It returns the node and the index at which to insert the
// element that belonged at index i, and the new right sibling, if any.
func (t *Txn[V]) splitIfFull(n *Node[V], i int) (into, right *Node[V], at int) {
	if n.keys.len() < maxEntries {
		return n, nil, i
	}
	right = &Node[V]{owner: t.owner}
	if i == maxEntries { // start an empty sibling, so that ascending inserts leave nodes full
		if n.children != nil {
			right.children = []*Node[V]{}
		}
		return right, right, 0
	}
	const mid = maxEntries / 2
	right.keys, n.keys = n.keys.withoutRange(0, mid), n.keys.withoutRange(mid, maxEntries)
	if n.children == nil {
		right.values, n.values = cloneWithCapacity(n.values[mid:]), cloneWithCapacity(n.values[:mid])
	} else {
		right.children, n.children = cloneWithCapacity(n.children[mid:]), cloneWithCapacity(n.children[:mid])
	}
	if i > mid {
		return right, right, i - mid
	}
	return n, right, i
}

// Delete removes key, and returns its value and whether the key existed.
func (t *Txn[V]) Delete(key []byte) (old V, existed bool) {
	if old, existed = t.root.Get(key); !existed {
		return old, false
	}
	t.root = t.writableNode(t.root)
	t.remove(t.root, key)
	t.size--
	for len(t.root.children) == 1 {
		t.root = t.root.children[0]
	}
	if t.root.keys.len() == 0 {
		t.root = &Node[V]{}
	}
	return old, true
}

// remove deletes an existing key from the subtree n. A child that shrinks to a quarter of
// maxEntries is merged with a sibling if both fit in one node.
func (t *Txn[V]) remove(n *Node[V], key []byte) {
	if n.children == nil {
		i, _ := n.searchLeaf(key)
		n.keys, n.values = n.keys.withoutRange(i, i+1), slices.Delete(n.values, i, i+1)
		return
	}
	i := n.childIndex(key)
	n.children[i] = t.writableNode(n.children[i])
	t.remove(n.children[i], key)
	switch left := n.children[i].keys.len(); {
	case left == 0:
		n.keys, n.children = n.keys.withoutRange(i, i+1), slices.Delete(n.children, i, i+1)
	case left > maxEntries/4:
	case i > 0 && left+n.children[i-1].keys.len() <= maxEntries:
		t.mergeChildren(n, i-1)
	case i+1 < len(n.children) && left+n.children[i+1].keys.len() <= maxEntries:
		t.mergeChildren(n, i)
	}
}

// mergeChildren merges child i+1 of n into child i.
func (t *Txn[V]) mergeChildren(n *Node[V], i int) {
	one, next := t.writableNode(n.children[i]), n.children[i+1]
	first := next.keys.at(0)
	if one.children == nil {
		one.values = slices.Concat(one.values, next.values)
	} else {
		one.children = slices.Concat(one.children, next.children)
		// The first separator of an inner node is unused, so take the parent's.
		first = n.keys.at(i + 1)
	}
	one.keys = one.keys.splice(one.keys.len(), []byte(first), true, next.keys, 1)
	n.children[i] = one
	n.keys, n.children = n.keys.withoutRange(i+1, i+2), slices.Delete(n.children, i+1, i+2)
}
