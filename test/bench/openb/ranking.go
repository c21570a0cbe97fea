package main

import (
	"cmp"

	"llmos/server/scheduler/packing"
)

// grade rates a node for a shape. Lower is better, and ties go to the first node by name.
type grade struct {
	loss      float64
	tie, then int64
	device    int32
	fits      bool
}

func (g *grade) before(h *grade) bool {
	return cmp.Or(cmp.Compare(g.loss, h.loss), cmp.Compare(g.tie, h.tie), cmp.Compare(g.then, h.then)) < 0
}

// grader computes the grade of a node on which the shape fits.
type grader func(n *node, s *packing.TaskShape) grade

// ranking caches the grades of all nodes for one shape. The grades of changed nodes are recomputed
// before each use.
type ranking struct {
	grades  []grade
	applied int
}

// gradePlacer places each pod on the node with the best grade.
type gradePlacer struct {
	grade grader
	seen  []int // the round in which each node was last graded
	round int
}

func (p *gradePlacer) place(c *cluster, s *packing.TaskShape) (int, int) {
	k := p.rank(c, s)
	best := -1
	for i := range k.grades {
		if g := &k.grades[i]; g.fits && (best < 0 || g.before(&k.grades[best])) {
			best = i
		}
	}
	if best < 0 {
		return -1, -1
	}
	return best, int(k.grades[best].device)
}

func (p *gradePlacer) rank(c *cluster, s *packing.TaskShape) *ranking {
	k := c.shapes[*s]
	if k == nil {
		k = &ranking{grades: make([]grade, len(c.nodes)), applied: len(c.changed)}
		c.shapes[*s] = k
		for i := range c.nodes {
			k.grades[i] = p.gradeNode(&c.nodes[i], s)
		}
	}
	if p.seen == nil {
		p.seen = make([]int, len(c.nodes))
	}
	p.round++ // a node that changed several times is graded only once
	for ; k.applied < len(c.changed); k.applied++ {
		if at := c.changed[k.applied]; p.seen[at] != p.round {
			p.seen[at] = p.round
			k.grades[at] = p.gradeNode(&c.nodes[at], s)
		}
	}
	return k
}

func (p *gradePlacer) gradeNode(n *node, s *packing.TaskShape) grade {
	if !n.fits(s) {
		return grade{}
	}
	g := p.grade(n, s)
	g.fits = true
	return g
}
