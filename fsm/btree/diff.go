package btree

import (
	"iter"
	"slices"
)

// Change is an entry that differs between two trees. Old or New is the zero value if that tree
// lacks the key.
type Change[V any] struct {
	Key          string
	Old, New     V
	InOld, InNew bool // whether the older and the newer tree contain the key
}

// Diff iterates over the entries that differ between two trees, in ascending key order. Shared
// subtrees are skipped, so the cost for two versions of one tree is proportional to the number of
// changes.
func Diff[V comparable](older, newer *Tree[V]) iter.Seq[Change[V]] {
	return func(yield func(Change[V]) bool) {
		a, b := &cursor[V]{{node: older.root}}, &cursor[V]{{node: newer.root}}
		for {
			x, y := a.next(), b.next()
			switch {
			case x == nil && y == nil:
				return
			case x != nil && y != nil && x.node == y.node && x.index == y.index:
				x.index, y.index = x.node.keys.len(), y.node.keys.len()
			case x.height() > 0 && x.height() >= y.height():
				a.descend()
			case y.height() > 0:
				b.descend()
			default:
				if c := nextChange(x, y); (c.InOld != c.InNew || c.Old != c.New) && !yield(c) {
					return
				}
			}
		}
	}
}

// cursorFrame is a node and the index of its next unvisited entry or child.
type cursorFrame[V any] struct {
	node  *Node[V]
	index int
}

// cursor is the path from the root to the current position of a traversal.
type cursor[V any] []cursorFrame[V]

// next returns the deepest frame that has an unvisited entry or child, or nil at the end of the
// tree.
func (c *cursor[V]) next() *cursorFrame[V] {
	for ; len(*c) > 0; *c = (*c)[:len(*c)-1] {
		if s := &(*c)[len(*c)-1]; s.index < s.node.keys.len() {
			return s
		}
	}
	return nil
}

func (c *cursor[V]) descend() {
	s := &(*c)[len(*c)-1]
	s.index++
	*c = append(*c, cursorFrame[V]{node: s.node.children[s.index-1]})
}

// height returns the height of the frame's node, which is 0 for a leaf or a nil frame.
func (f *cursorFrame[V]) height() (h int) {
	if f == nil {
		return 0
	}
	for n := f.node; n.children != nil; n = n.children[0] {
		h++
	}
	return h
}

// nextChange consumes and returns the smallest remaining key of two leaves. One of the frames may
// be nil.
func nextChange[V any](x, y *cursorFrame[V]) (c Change[V]) {
	c.InOld = x != nil && (y == nil || x.node.keys.at(x.index) <= y.node.keys.at(y.index))
	c.InNew = y != nil && (x == nil || y.node.keys.at(y.index) <= x.node.keys.at(x.index))
	if c.InOld {
		c.Key, c.Old = x.node.keys.at(x.index), x.node.values[x.index]
		x.index++
	}
	if c.InNew {
		c.Key, c.New = y.node.keys.at(y.index), y.node.values[y.index]
		y.index++
	}
	return c
}

// MergeValues iterates over the values of two trees with disjoint keys. It yields the entries after
// key in ascending order or, if reverse is true, the entries before key in descending order. A nil
// key yields all entries.
func MergeValues[V any](a, b *Tree[V], key []byte, reverse bool) iter.Seq[V] {
	return func(yield func(V) bool) {
		var k string // key of the next entry of b
		var v V
		var more bool
		from := slices.Clone(key)
		seek := func() {
			more = false
			b.root.walkPast(from, reverse, func(key string, value V) bool { k, v, more = key, value, true; return false })
			from = append(from[:0], k...)
		}
		seek()
		ok := a.root.walkPast(key, reverse, func(key string, value V) bool {
			for ; more && k < key != reverse; seek() {
				if !yield(v) {
					return false
				}
			}
			return yield(value)
		})
		for ok && more && yield(v) {
			seek()
		}
	}
}

// walkPast visits the entries after key, or before key if reverse is true. The key itself is
// excluded.
func (n *Node[V]) walkPast(key []byte, reverse bool, yield func(string, V) bool) bool {
	if reverse {
		return n.descend(key, yield)
	}
	return n.ascend(key, func(k string, v V) bool { return k == string(key) || yield(k, v) })
}
