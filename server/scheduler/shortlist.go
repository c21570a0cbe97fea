package scheduler

// nodeShortlist ranks individual nodes for one task group. It replaces the ranking by class when
// only some nodes are allowed, or when nodes of one class have different costs.
type nodeShortlist struct {
	buckets [maxFitBucket + 1]scoreHeap // by task count; scoreEntry.at is the node's position
	filled  []int                       // indexes of the buckets in use
}

// rebuild fills the list with the nodes in the set on which a task fits.
func (s *nodeShortlist) rebuild(g *gangPlacement, x *shapeIndex, nodes nodeSet) {
	for _, b := range s.filled {
		s.buckets[b] = s.buckets[b][:0]
	}
	s.filled = s.filled[:0]
	nodes.forEach(g.free, func(node int) {
		if fit := x.tasksThatFit(g.free, node); fit > 0 {
			b := int(min(fit, maxFitBucket))
			if len(s.buckets[b]) == 0 {
				s.filled = append(s.filled, b)
			}
			s.buckets[b] = append(s.buckets[b], g.scoreEntry(x, node))
		}
	})
	for _, b := range s.filled {
		s.buckets[b].heapify()
	}
}

// scoreEntry returns the heap entry for a node on which a task of x's shape fits.
func (g *gangPlacement) scoreEntry(x *shapeIndex, node int) scoreEntry {
	c := &g.free.classes
	at := c.classOfNode[node]
	e := scoreEntry{score: x.scores[at].score, key: c.list[at].key, at: c.position[node]}
	if g.prefer != nil {
		e.preference = g.prefer(node, &x.shape)
	}
	if g.constraints.extraCost != nil {
		e.score += g.constraints.extraCost(node)
	}
	return e
}

// addNode adds an entry for the current state of a node. Older entries for the node are stale, and
// bestInBucket skips them.
func (s *nodeShortlist) addNode(g *gangPlacement, x *shapeIndex, node int) {
	if fit := x.tasksThatFit(g.free, node); fit > 0 {
		b := int(min(fit, maxFitBucket))
		if len(s.buckets[b]) == 0 {
			s.filled = append(s.filled, b)
		}
		s.buckets[b].push(g.scoreEntry(x, node))
	}
}

// bestInBucket returns the entry of the best node in a bucket, or nil.
func (s *nodeShortlist) bestInBucket(r *freeCapacity, bucket int) *scoreEntry {
	h := &s.buckets[bucket]
	for len(*h) > 0 {
		e := &(*h)[0]
		if at := r.classes.classOfNode[r.classes.nodeAt[e.at]]; at >= 0 && r.classes.list[at].key == e.key {
			return e
		}
		h.pop()
	}
	return nil
}

// pickNodeForTasks is like shapeIndex.pickNodeForTasks for the shortlist. If g.prefer is set, the
// preference decides regardless of how many tasks fit.
func (s *nodeShortlist) pickNodeForTasks(g *gangPlacement, want int) int {
	want = min(want, maxFitBucket)
	if g.prefer != nil {
		want = 1
	}
	var best *scoreEntry
	for bucket := want; bucket <= maxFitBucket; bucket++ {
		if e := s.bestInBucket(g.free, bucket); e != nil && (best == nil || e.less(best)) {
			best = e
		}
	}
	for bucket := want - 1; bucket > 0 && best == nil; bucket-- {
		best = s.bestInBucket(g.free, bucket)
	}
	if best == nil {
		return -1
	}
	return int(g.free.classes.nodeAt[best.at])
}

// pickBestNode returns the best node in the set for one task, or -1. It does not build a shortlist.
func (g *gangPlacement) pickBestNode(x *shapeIndex, nodes nodeSet) int {
	best, found := scoreEntry{}, -1
	nodes.forEach(g.free, func(node int) {
		if x.tasksThatFit(g.free, node) == 0 {
			return
		}
		if e := g.scoreEntry(x, node); found < 0 || e.less(&best) {
			best, found = e, node
		}
	})
	return found
}
