package fairshare

import (
	"cmp"
	"slices"
)

// Attempt describes a live attempt for ComputeGuarantees.
type Attempt struct {
	Leaf           int      // from QueueTree.LeafIndex; 0 marks a stopping attempt, which is ignored
	Demand         Demand   // at the minimum size
	Spare          []Demand // each task of an elastic attempt above the minimum size
	NoPreempt      bool
	Priority       int32
	Index          float64 // priority index, lower first; 0 if the order uses no index
	PreemptionCost float64 // among otherwise equal attempts, the most expensive is owned first
}

// Portion identifies a part of an attempt that is either owned or borrowing as a whole.
type Portion struct {
	Attempt int // index in the argument of ComputeGuarantees
	Spare   int // 1 + the index in Attempt.Spare, or 0 for the attempt at its minimum size
}

// Guarantees records which portions each queue owns. In rank order, a queue owns the portions that
// its quota covers. The remaining portions are borrowing. Create a Guarantees with
// QueueTree.ComputeGuarantees.
type Guarantees struct {
	tree     *QueueTree
	portions []rankedPortion
	first    []int     // by attempt: the index in portions of the minimum size
	order    []int     // indexes in portions, highest rank first
	used     [][]int64 // by queue: the sum of all portions
	owned    [][]int64 // by queue: the sum of the owned portions
}

type rankedPortion struct {
	leaf      int
	priority  int32
	noPreempt bool
	spare     bool
	minimum   int // for a spare task, the index of the attempt's minimum size
	index     float64
	cost      float64
	amounts   []int64
	ownedAt   Levels
}

// ComputeGuarantees classifies the allocations of live attempts as owned or borrowing, for each
// queue.
func (t *QueueTree) ComputeGuarantees(attempts []Attempt) *Guarantees {
	g := &Guarantees{
		tree:     t,
		portions: make([]rankedPortion, 0, len(attempts)),
		first:    make([]int, len(attempts)),
		order:    make([]int, 0, len(attempts)),
		used:     make([][]int64, len(t.nodes)),
		owned:    make([][]int64, len(t.nodes)),
	}
	for i := range attempts {
		a := &attempts[i]
		if a.Leaf == 0 {
			continue
		}
		g.first[i] = len(g.portions)
		p := rankedPortion{leaf: a.Leaf, priority: a.Priority, noPreempt: a.NoPreempt, index: a.Index, cost: a.PreemptionCost}
		g.addPortion(p, a.Demand)
		p.spare, p.minimum = true, g.first[i]
		for _, task := range a.Spare {
			g.addPortion(p, task)
		}
	}
	slices.SortFunc(g.order, func(a, b int) int {
		return cmp.Or(g.portions[a].compare(&g.portions[b]), a-b)
	})
	g.markOwned()
	return g
}

func (g *Guarantees) addPortion(p rankedPortion, d Demand) {
	p.amounts = g.tree.resourceVector(d)
	g.order = append(g.order, len(g.portions))
	g.portions = append(g.portions, p)
	for at := p.leaf; at != 0; at = g.tree.nodes[at].parent {
		if g.used[at] == nil {
			g.used[at] = make([]int64, len(p.amounts))
			g.owned[at] = make([]int64, len(p.amounts))
		}
		addAmounts(g.used[at], p.amounts, 1)
	}
}

// Remove removes attempts that are about to stop. Other portions may be owned in their place.
func (g *Guarantees) Remove(attempts []int) {
	for _, attempt := range attempts {
		first := g.first[attempt]
		for i := first; i == first || i < len(g.portions) && g.portions[i].spare; i++ {
			p := &g.portions[i]
			for at := p.leaf; at != 0; at = g.tree.nodes[at].parent {
				addAmounts(g.used[at], p.amounts, -1)
			}
			p.leaf = 0
		}
	}
	if slices.ContainsFunc(g.portions, func(p rankedPortion) bool { return p.leaf == 0 && p.ownedAt != 0 }) {
		g.markOwned()
	}
}

func (g *Guarantees) portion(p Portion) *rankedPortion {
	return &g.portions[g.first[p.Attempt]+p.Spare]
}

// compare orders portions by descending rank, then size, then preemption cost. Only the cost
// changes while attempts run, and the cost only breaks ties between portions of equal size. Spare
// tasks of equal rank keep their order.
func (p *rankedPortion) compare(q *rankedPortion) int {
	if order := p.compareRank(q); order != 0 || p.spare {
		return order
	}
	if order := slices.Compare(q.amounts, p.amounts); order != 0 {
		return order
	}
	return cmp.Compare(q.cost, p.cost)
}

func (p *rankedPortion) compareRank(q *rankedPortion) int {
	switch {
	case p.noPreempt != q.noPreempt:
		return firstIf(p.noPreempt)
	case p.priority != q.priority:
		return firstIf(p.priority > q.priority)
	case p.spare != q.spare:
		return firstIf(q.spare)
	}
	return cmp.Compare(p.index, q.index)
}

func firstIf(first bool) int {
	if first {
		return -1
	}
	return 1
}

// markOwned sets ownedAt by filling the quotas, deepest queues first. In each queue, the portions
// that a descendant queue owns are considered first.
func (g *Guarantees) markOwned() {
	t := g.tree
	deepest := 0
	for _, owned := range g.owned {
		clear(owned)
	}
	for i := range g.portions {
		g.portions[i].ownedAt = 0
		deepest = max(deepest, t.nodes[g.portions[i].leaf].depth)
	}
	for depth := deepest; depth > 0; depth-- {
		for _, below := range []bool{true, false} {
			for _, i := range g.order {
				p := &g.portions[i]
				at := t.ancestorAtDepth(p.leaf, depth)
				if at == 0 || p.ownedAt.hasDeeperThan(depth) != below {
					continue
				}
				if p.spare && g.portions[p.minimum].ownedAt&level(depth) == 0 {
					continue
				}
				if t.nodes[at].covers(g.owned[at], p.amounts) {
					p.ownedAt |= level(depth)
					addAmounts(g.owned[at], p.amounts, 1)
				}
			}
		}
	}
}

func addAmounts(sum, amounts []int64, sign int64) {
	for r := range sum {
		sum[r] += sign * amounts[r]
	}
}

// Preemptor is a pending job that may preempt attempts. Create a Preemptor with
// Guarantees.NewPreemptor.
type Preemptor struct {
	path []amountsAhead // from the job's leaf upward
	tree *QueueTree
}

// amountsAhead is the sum of the owned portions that rank ahead of a job in one queue. The sum
// depends on whether a descendant of the queue would own the job.
type amountsAhead struct {
	queue                   int
	ifOwnedBelow, otherwise []int64
}

// NewPreemptor ranks a pending job among the owned portions of leaf and its ancestors.
func (g *Guarantees) NewPreemptor(leaf int, priority int32, index float64) Preemptor {
	t := g.tree
	job := rankedPortion{priority: priority, index: index}
	result := Preemptor{tree: t}
	for at := leaf; at != 0; at = t.nodes[at].parent {
		depth := t.nodes[at].depth
		ahead := amountsAhead{at, make([]int64, len(t.resources)), make([]int64, len(t.resources))}
		for i := range g.portions {
			p := &g.portions[i]
			if p.ownedAt&level(depth) == 0 || t.ancestorAtDepth(p.leaf, depth) != at {
				continue
			}
			below, outranks := p.ownedAt.hasDeeperThan(depth), p.compareRank(&job) <= 0
			if below && outranks {
				addAmounts(ahead.ifOwnedBelow, p.amounts, 1)
			}
			if below || outranks {
				addAmounts(ahead.otherwise, p.amounts, 1)
			}
		}
		result.path = append(result.path, ahead)
	}
	return result
}

// OwnedAt returns the queues that would own the job if the job were charged d.
func (p Preemptor) OwnedAt(d Demand) (owned Levels) {
	amounts := p.tree.resourceVector(d)
	for _, ahead := range p.path {
		filled := ahead.otherwise
		if owned != 0 {
			filled = ahead.ifOwnedBelow
		}
		if n := &p.tree.nodes[ahead.queue]; n.covers(filled, amounts) {
			owned |= level(n.depth)
		}
	}
	return owned
}

// Protects reports whether some queue owns p and would not own a job of leaf. jobOwnedAt holds the
// queues that would own the job.
func (g *Guarantees) Protects(p Portion, leaf int, jobOwnedAt Levels) bool {
	victim := g.portion(p)
	shared := level(g.tree.commonAncestorDepth(victim.leaf, leaf)+1) - 1
	return victim.ownedAt&^(jobOwnedAt&shared) != 0
}
