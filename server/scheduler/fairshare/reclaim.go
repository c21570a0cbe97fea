package fairshare

import "slices"

// This file holds the rules for reclaiming quota. The caller applies them to a whole set of victims
// and to the devices that the job would get.

// GuaranteedAt returns the queues, among leaf and its ancestors, whose quota covers d in addition
// to their current usage.
func (t *QueueTree) GuaranteedAt(leaf int, d Demand) Levels {
	return t.guaranteedAt(leaf, t.resourceVector(d))
}

func (t *QueueTree) guaranteedAt(leaf int, v []int64) (s Levels) {
	for at := leaf; at != 0; at = t.nodes[at].parent {
		if t.isWithinNominal(at, v) {
			s |= level(t.nodes[at].depth)
		}
	}
	return s
}

// ReclaimLevel returns the queue whose quota must cover a job of leaf from, for the job to reclaim
// from leaf victim. That queue is the highest one that contains from but not victim. For equal
// leaves, the level is deeper than any queue of the job.
func (t *QueueTree) ReclaimLevel(from, victim int) Levels {
	return level(t.commonAncestorDepth(from, victim) + 1)
}

// HasQuotaFor reports whether the ancestor of leaf at the given level has a quota of the kind that
// d needs, regardless of the amount.
func (t *QueueTree) HasQuotaFor(leaf int, at Levels, d Demand) bool {
	return t.queueAt(leaf, at).hasQuotaFor(t.resourceVector(d))
}

// HasModelQuota reports whether leaf or an ancestor has a quota for a GPU model.
func (t *QueueTree) HasModelQuota(leaf int) bool {
	for at := leaf; at != 0; at = t.nodes[at].parent {
		if len(t.nodes[at].modelQuotas) > 0 {
			return true
		}
	}
	return false
}

// IsWithinHostQuota reports whether a queue that contains leaf victim but not leaf from has a quota
// for the CPU or memory that d requests, and does not exceed that quota.
func (g *Guarantees) IsWithinHostQuota(from, victim int, d Demand) bool {
	t := g.tree
	shared := t.commonAncestorDepth(from, victim)
	for at := victim; t.nodes[at].depth > shared; at = t.nodes[at].parent {
		used := make([]int64, len(t.resources))
		if d.CPU > 0 {
			used[resourceCPU] = g.used[at][resourceCPU]
		}
		if d.Memory > 0 {
			used[resourceMemory] = g.used[at][resourceMemory]
		}
		if t.nodes[at].covers(make([]int64, len(used)), used) {
			return true
		}
	}
	return false
}

// Loss is an attempt, or one task of an elastic attempt, that a queue would lose.
type Loss struct {
	leaf    int
	ownedAt Levels // queues that own the attempt at its minimum size
	amounts []int64
}

// NewLoss returns the loss of d from an attempt.
func (g *Guarantees) NewLoss(attempt int, d Demand) Loss {
	p := g.portion(Portion{Attempt: attempt})
	return Loss{p.leaf, p.ownedAt, g.tree.resourceVector(d)}
}

// AllowsLosses reports whether every other queue keeps its guarantee if a job of leaf from causes
// all the losses. A queue may lose any of its jobs, on two conditions: the queue still uses as much
// as it owned, and no owned victim would fit back in its quota.
//
// Every subset of an allowed set is allowed.
func (g *Guarantees) AllowsLosses(from int, losses []Loss) bool {
	t := g.tree
	rest := map[int][]int64{}
	for _, l := range losses {
		for at := l.leaf; at != 0; at = t.nodes[at].parent {
			if rest[at] == nil {
				rest[at] = slices.Clone(g.used[at])
			}
			addAmounts(rest[at], l.amounts, -1)
		}
	}
	for _, l := range losses {
		shared := t.commonAncestorDepth(from, l.leaf)
		if top := t.ancestorAtDepth(l.leaf, shared+1); !t.nodes[top].hasQuotaFor(l.amounts) {
			continue // the quotas below such a queue apply only inside that queue
		}
		for at := l.leaf; t.nodes[at].depth > shared; at = t.nodes[at].parent {
			owned := l.ownedAt&level(t.nodes[at].depth) != 0
			if owned && t.nodes[at].covers(rest[at], l.amounts) || !g.keepsOwnedAmounts(at, rest[at]) {
				return false
			}
		}
	}
	return true
}

// keepsOwnedAmounts reports whether the usage rest is at least what the queue owns. CPU and memory
// count only if the queue borrows them, so jobs with equal GPUs are interchangeable.
func (g *Guarantees) keepsOwnedAmounts(at int, rest []int64) bool {
	n := &g.tree.nodes[at]
	for r, owned := range g.owned[at] {
		isDevice := r != resourceCPU && r != resourceMemory
		if n.limited[r] && rest[r] < owned && (isDevice || g.used[at][r] > n.nominal[r]) {
			return false
		}
	}
	return true
}
