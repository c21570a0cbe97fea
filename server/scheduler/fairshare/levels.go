package fairshare

import "math/bits"

// Levels is a set of queues on the path from a leaf to the root, with one bit per depth.
type Levels uint64

// Common sets of levels.
const (
	AllLevels = ^Levels(0)
	TopLevel  = Levels(1 << 1)
)

func level(depth int) Levels { return 1 << depth }

func (s Levels) hasDeeperThan(depth int) bool { return s>>(depth+1) != 0 }

// Deepest returns the deepest level of s, which must not be empty.
func (s Levels) Deepest() Levels { return level(bits.Len64(uint64(s)) - 1) }

// ancestorAtDepth returns the queue at the given depth on the path from leaf to the root, or 0 if
// leaf is less deep.
func (t *QueueTree) ancestorAtDepth(leaf, depth int) int {
	if t.nodes[leaf].depth < depth {
		return 0
	}
	for t.nodes[leaf].depth > depth {
		leaf = t.nodes[leaf].parent
	}
	return leaf
}

// commonAncestorDepth returns the depth of the lowest common ancestor of a and b, which may be a or
// b.
func (t *QueueTree) commonAncestorDepth(a, b int) int {
	for a != b {
		if t.nodes[a].depth >= t.nodes[b].depth {
			a = t.nodes[a].parent
		} else {
			b = t.nodes[b].parent
		}
	}
	return t.nodes[a].depth
}

// queueAt returns the ancestor of leaf at the deepest level of s.
func (t *QueueTree) queueAt(leaf int, s Levels) *treeNode {
	return &t.nodes[t.ancestorAtDepth(leaf, bits.Len64(uint64(s))-1)]
}

// QueueName returns the name of the ancestor of leaf at the deepest level of s.
func (t *QueueTree) QueueName(leaf int, s Levels) string { return t.queueAt(leaf, s).name }

// Level returns the level of leaf itself.
func (t *QueueTree) Level(leaf int) Levels { return level(t.nodes[leaf].depth) }

// WithAncestors returns s with the ancestors of its queues.
func (s Levels) WithAncestors() Levels {
	return (level(bits.Len64(uint64(s))) - 1) &^ level(0)
}
