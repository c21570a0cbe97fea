package fairshare

import (
	"cmp"
	"slices"
)

// Attempt describes a live attempt for ComputeGuarantees.
type Attempt struct {
	Leaf           int // from QueueTree.LeafIndex; 0 marks a stopping attempt, which is ignored
	Demand         Demand
	MinDemand      *Demand // demand at the minimum size, for an elastic attempt; otherwise nil
	Priority       int32
	Index          float64 // priority index, lower first; 0 if the order uses no index
	PreemptionCost float64 // among otherwise equal attempts, the most expensive is owned first
}

// Guarantees records which attempts each queue owns. In rank order, a queue owns the attempts that
// fit in its nominal quota. The remaining attempts are borrowing. Create a Guarantees with
// QueueTree.ComputeGuarantees.
//
// An owned attempt is preempted only for a higher-ranked job that the same queue would also own.
// The owned set of each queue can therefore only improve in rank, from the leaves upward. Once the
// owned sets are stable, only borrowing jobs preempt each other, strictly by rank. This argument
// shows that preemption terminates.
type Guarantees struct {
	tree     *QueueTree
	portions []attemptPortion // for attempt i: 2i is the minimum size, 2i+1 the part above the minimum
	order    []int            // indexes in portions, highest rank first
}

// attemptPortion is a whole attempt, the minimum size of an elastic attempt, or the part of an
// elastic attempt above the minimum.
type attemptPortion struct {
	leaf         int
	priority     int32
	spare        bool // the part above the minimum
	index        float64
	cost         float64
	amounts      []int64
	guaranteedAt depthSet
}

// depthSet is a set of queues on the path from a leaf to the root, with one bit per depth.
type depthSet uint64

func depthBit(depth int) depthSet { return 1 << depth }

// deeperThan returns the bits of s for depths greater than depth, shifted down. The result is zero
// if there are none.
func (s depthSet) deeperThan(depth int) depthSet { return s >> (depth + 1) }

// ComputeGuarantees classifies the allocations of live attempts as owned or borrowing, for each
// queue.
func (t *QueueTree) ComputeGuarantees(attempts []Attempt) *Guarantees {
	o := &Guarantees{tree: t, portions: make([]attemptPortion, 2*len(attempts))}
	for i := range attempts {
		a := &attempts[i]
		if a.Leaf == 0 {
			continue
		}
		all := attemptPortion{leaf: a.Leaf, priority: a.Priority, index: a.Index, cost: a.PreemptionCost, amounts: t.resourceVector(a.Demand)}
		o.order = append(o.order, 2*i)
		if a.MinDemand != nil {
			spare := all
			spare.spare, spare.amounts = true, slices.Clone(all.amounts)
			all.amounts = t.resourceVector(*a.MinDemand)
			for r := range spare.amounts {
				spare.amounts[r] -= all.amounts[r]
			}
			o.portions[2*i+1] = spare
			o.order = append(o.order, 2*i+1)
		}
		o.portions[2*i] = all
	}
	slices.SortStableFunc(o.order, func(a, b int) int { return o.portions[a].compare(&o.portions[b]) })
	o.markGuaranteed()
	return o
}

// compare orders portions by descending rank, then size, then preemption cost. Only the cost
// changes while attempts run, and the cost only breaks ties between portions of equal size.
func (p *attemptPortion) compare(q *attemptPortion) int {
	return cmp.Or(p.compareRank(q), slices.Compare(q.amounts, p.amounts), cmp.Compare(q.cost, p.cost))
}

func (p *attemptPortion) compareRank(q *attemptPortion) int {
	spare := 0
	if p.spare != q.spare {
		if spare = -1; p.spare {
			spare = 1
		}
	}
	return cmp.Or(cmp.Compare(q.priority, p.priority), spare, cmp.Compare(p.index, q.index))
}

// markGuaranteed sets guaranteedAt by filling the nominal quotas, deepest queues first. In each
// queue, the portions that a descendant queue owns are considered first.
func (g *Guarantees) markGuaranteed() {
	t := g.tree
	filled := make([][]int64, len(t.nodes))
	deepest := 0
	for _, i := range g.order {
		deepest = max(deepest, t.nodes[g.portions[i].leaf].depth)
	}
	for depth := deepest; depth > 0; depth-- {
		for _, below := range []bool{true, false} {
			for _, i := range g.order {
				p := &g.portions[i]
				at := t.ancestorAtDepth(p.leaf, depth)
				if at == 0 || (p.guaranteedAt.deeperThan(depth) != 0) != below || (p.spare && g.portions[i-1].guaranteedAt&depthBit(depth) == 0) {
					continue
				}
				if filled[at] == nil {
					filled[at] = make([]int64, len(t.resources))
				}
				if t.nodes[at].fitsNominal(filled[at], p.amounts) {
					p.guaranteedAt |= depthBit(depth)
					addAmounts(filled[at], p.amounts)
				}
			}
		}
	}
}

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

// fitsNominal reports whether amounts fit in the queue's nominal quota in addition to filled. It
// returns false for a queue without resource limits.
func (n *treeNode) fitsNominal(filled, amounts []int64) bool {
	limited := false
	for r, amount := range amounts {
		if n.limited[r] {
			limited = true
			if amount > 0 && filled[r]+amount > n.nominal[r] {
				return false
			}
		}
	}
	return limited
}

func addAmounts(sum, amounts []int64) {
	for r := range sum {
		sum[r] += amounts[r]
	}
}

// Preemptor is a pending job that may preempt attempts. Create a Preemptor with
// Guarantees.NewPreemptor.
type Preemptor struct {
	leaf         int
	guaranteedAt depthSet // queues that would own the job
}

// NewPreemptor determines which queues would own a pending job. A queue would own the job if the
// job fits in the nominal quota together with the queue's owned attempts of equal or higher rank.
func (g *Guarantees) NewPreemptor(leaf int, d Demand, priority int32, index float64) Preemptor {
	t := g.tree
	job := attemptPortion{leaf: leaf, priority: priority, index: index, amounts: t.resourceVector(d)}
	for at := leaf; at != 0; at = t.nodes[at].parent {
		depth := t.nodes[at].depth
		filled := make([]int64, len(t.resources))
		for _, i := range g.order {
			p := &g.portions[i]
			if p.guaranteedAt&depthBit(depth) == 0 || t.ancestorAtDepth(p.leaf, depth) != at {
				continue
			}
			lower, upper := job.guaranteedAt.deeperThan(depth) != 0, p.guaranteedAt.deeperThan(depth) != 0
			if (upper && !lower) || (upper == lower && p.compareRank(&job) <= 0) {
				addAmounts(filled, p.amounts)
			}
		}
		if t.nodes[at].fitsNominal(filled, job.amounts) {
			job.guaranteedAt |= depthBit(depth)
		}
	}
	return Preemptor{leaf: leaf, guaranteedAt: job.guaranteedAt}
}

// ProtectsFrom reports whether a guarantee protects an attempt from preemption by job. That is the
// case if some queue owns the attempt and would not own job. If shrink is true, the result applies
// to the part above an elastic attempt's minimum size.
func (g *Guarantees) ProtectsFrom(attempt int, shrink bool, job Preemptor) bool {
	p := &g.portions[2*attempt]
	if shrink {
		p = &g.portions[2*attempt+1]
	}
	shared := depthBit(g.tree.commonAncestorDepth(p.leaf, job.leaf)+1) - 1
	return p.guaranteedAt&^(job.guaranteedAt&shared) != 0
}

// IsFullyProtected reports whether all portions of an attempt are owned by a queue other than leaf
// and the ancestors of leaf.
func (g *Guarantees) IsFullyProtected(attempt int, leaf int) bool {
	all := Preemptor{leaf: leaf, guaranteedAt: ^depthSet(0)}
	return g.ProtectsFrom(attempt, false, all) && (g.portions[2*attempt+1].leaf == 0 || g.ProtectsFrom(attempt, true, all))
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
