package scheduler

// shapeIndex ranks the node classes for one shape: by the number of tasks that fit on a node, then
// by score.
//
// Building an index visits every class once. Afterward, the index reads only new entries of
// nodeClassTable.activated. A node change therefore costs the index nothing unless no other node is
// in the new state.
type shapeIndex struct {
	shape     taskShape
	scores    []classScore                // by class
	logOffset int                         // entries of the activation log processed so far
	buckets   [maxFitBucket + 1]scoreHeap // by task count; the last bucket also holds larger counts
}

// classScore is the score of a class for one shape, and the number of tasks that fit on each node.
type classScore struct {
	score      float64
	fit        int32
	generation uint32 // nodeClass.generation when scored; the entry is stale if that differs
	queued     bool   // a heap contains an entry for this generation
}

// maxFitBucket is the largest per-node task count that an index distinguishes when packing a gang
// onto few nodes.
const maxFitBucket = 64

// maxShapeIndexes limits the number of shape indexes. All indexes are discarded when the limit is
// reached.
const maxShapeIndexes = 256

// maxTrackedShapes limits the size of freeCapacity.requestedShapes.
const maxTrackedShapes = 4096

// isFirstRequestForShape reports whether s has not been requested before, and records the request.
// For a first request, one scan of the classes is cheaper than an index that may never be used
// again. Both methods select the same node.
func (fc *freeCapacity) isFirstRequestForShape(s *taskShape) bool {
	if fc.indexes[*s] != nil || fc.requestedShapes[*s] {
		return false
	}
	if len(fc.requestedShapes) >= maxTrackedShapes {
		clear(fc.requestedShapes)
	}
	fc.requestedShapes[*s] = true
	return true
}

// scanForBestNode returns the best node for one task of shape s, or -1 if the task fits nowhere. It
// does not use an index.
func (fc *freeCapacity) scanForBestNode(s *taskShape) int {
	fc.reclassifyChangedNodes()
	var best scoreEntry
	node := -1
	for at := range fc.classes.list {
		k := &fc.classes.list[at]
		if k.count == 0 {
			continue
		}
		first := fc.classes.firstNode(int32(at))
		if fc.tasksThatFit(first, s) == 0 {
			continue
		}
		e := scoreEntry{score: fc.placementCost(first, s), key: k.key, at: int32(at)}
		if node < 0 || e.less(&best) {
			best, node = e, first
		}
	}
	return node
}

// indexForShape returns an up-to-date index for s, building the index if necessary.
func (fc *freeCapacity) indexForShape(s *taskShape) *shapeIndex {
	fc.reclassifyChangedNodes()
	x := fc.indexes[*s]
	if x != nil && x.logOffset >= fc.classes.activatedOffset {
		x.addActivatedClasses(fc)
		return x
	}
	if len(fc.indexes) >= maxShapeIndexes {
		clear(fc.indexes)
	}
	x = &shapeIndex{shape: *s, scores: make([]classScore, len(fc.classes.list)), logOffset: fc.classes.activatedOffset + len(fc.classes.activated)}
	for at := range fc.classes.list {
		if fc.classes.list[at].count > 0 {
			x.addClass(fc, int32(at), false)
		}
	}
	for i := range x.buckets {
		x.buckets[i].heapify()
	}
	fc.indexes[*s] = x
	return x
}

func (i *shapeIndex) addActivatedClasses(r *freeCapacity) {
	c := &r.classes
	for ; i.logOffset < c.activatedOffset+len(c.activated); i.logOffset++ {
		if at := c.activated[i.logOffset-c.activatedOffset]; c.list[at].count > 0 {
			i.addClass(r, at, true)
		}
	}
}

// addClass scores a nonempty class and adds the class to its bucket. If sorted is false, the caller
// must heapify the buckets afterward.
func (i *shapeIndex) addClass(r *freeCapacity, at int32, sorted bool) {
	if int(at) >= len(i.scores) {
		i.scores = append(i.scores, make([]classScore, len(r.classes.list)-len(i.scores))...)
	}
	v, k := &i.scores[at], &r.classes.list[at]
	if v.generation != k.generation {
		node := r.classes.firstNode(at)
		*v = classScore{fit: r.tasksThatFit(node, &i.shape), generation: k.generation}
		if v.fit > 0 {
			v.score = r.placementCost(node, &i.shape)
		}
	}
	if v.fit == 0 || v.queued {
		return
	}
	v.queued = true
	e := scoreEntry{score: v.score, key: k.key, at: at, generation: k.generation}
	h := &i.buckets[min(v.fit, maxFitBucket)]
	if sorted {
		h.push(e)
		i.dropStaleEntries(r, h)
		return
	}
	*h = append(*h, e)
}

// dropStaleEntries removes the stale entries from h once h is much larger than the number of nodes.
func (i *shapeIndex) dropStaleEntries(r *freeCapacity, h *scoreHeap) {
	if len(*h) <= 2*len(r.classes.classOfNode)+64 {
		return
	}
	kept := (*h)[:0]
	for _, e := range *h {
		if k := &r.classes.list[e.at]; k.generation == e.generation && k.count > 0 {
			kept = append(kept, e)
		} else if i.scores[e.at].generation == e.generation {
			i.scores[e.at].queued = false
		}
	}
	*h = kept
	h.heapify()
}

// placementCost returns the node's score plus the penalty for splitting a task across islands.
func (fc *freeCapacity) placementCost(node int, s *taskShape) float64 {
	return fc.scoreNode(node, s) + islandSplitWeight*islandSplitPenalty(fc, node, s)
}

// islandSplitWeight is the cost, in score units, of splitting one task across islands.
const islandSplitWeight = 2

// tasksThatFit returns how many tasks of the index's shape fit on a node. The index must be up to
// date.
func (i *shapeIndex) tasksThatFit(r *freeCapacity, node int) int32 {
	if at := r.classes.classOfNode[node]; at >= 0 {
		return i.scores[at].fit
	}
	return 0
}

// countFitsUpTo returns how many tasks fit on all nodes. It stops counting once the count reaches
// sufficient.
func (i *shapeIndex) countFitsUpTo(r *freeCapacity, sufficient int64) int64 {
	var sum int64
	for at := range r.classes.list {
		if count := r.classes.list[at].count; count > 0 {
			if sum += int64(count) * int64(i.scores[at].fit); sum >= sufficient {
				break
			}
		}
	}
	return sum
}

// bestInBucket returns the best nonempty class in a bucket, or nil. It removes stale entries from
// the top of the heap.
func (i *shapeIndex) bestInBucket(r *freeCapacity, bucket int) *scoreEntry {
	h := &i.buckets[bucket]
	for len(*h) > 0 {
		e := &(*h)[0]
		if k := &r.classes.list[e.at]; k.generation == e.generation && k.count > 0 {
			return e
		}
		if v := &i.scores[e.at]; v.generation == e.generation {
			v.queued = false
		}
		h.pop()
	}
	return nil
}

// pickNodeForTasks returns the best node that fits want tasks, or else the best of the nodes that
// fit the most tasks. This rule keeps a gang on few nodes. The result is -1 if no task fits.
func (i *shapeIndex) pickNodeForTasks(r *freeCapacity, want int) int {
	want = min(want, maxFitBucket)
	var best *scoreEntry
	for bucket := want; bucket <= maxFitBucket; bucket++ {
		if e := i.bestInBucket(r, bucket); e != nil && (best == nil || e.less(best)) {
			best = e
		}
	}
	for bucket := want - 1; bucket > 0 && best == nil; bucket-- {
		best = i.bestInBucket(r, bucket)
	}
	if best == nil {
		return -1
	}
	return r.classes.firstNode(best.at)
}

// scoreEntry is an element of a scoreHeap: a class in a shapeIndex, or a node in a nodeShortlist.
type scoreEntry struct {
	preference float64 // result of gangPlacer.prefer, if set
	score      float64
	key        nodeStateHash // breaks ties by node state, independent of node names
	at         int32
	generation uint32
}

func (e *scoreEntry) less(f *scoreEntry) bool {
	if e.preference != f.preference {
		return e.preference < f.preference
	}
	if e.score != f.score {
		return e.score < f.score
	}
	if e.key != f.key {
		return e.key.less(f.key)
	}
	return e.at < f.at
}

// scoreHeap is a binary heap with the best entry first. It avoids container/heap, which would box
// every entry.
type scoreHeap []scoreEntry

func (h scoreHeap) heapify() {
	for i := len(h)/2 - 1; i >= 0; i-- {
		h.siftDown(i)
	}
}

func (h scoreHeap) siftDown(i int) {
	for {
		child := 2*i + 1
		if child >= len(h) {
			return
		}
		if child+1 < len(h) && h[child+1].less(&h[child]) {
			child++
		}
		if !h[child].less(&h[i]) {
			return
		}
		h[i], h[child] = h[child], h[i]
		i = child
	}
}

func (h *scoreHeap) push(e scoreEntry) {
	*h = append(*h, e)
	s := *h
	for i := len(s) - 1; i > 0; {
		parent := (i - 1) / 2
		if !s[i].less(&s[parent]) {
			return
		}
		s[i], s[parent] = s[parent], s[i]
		i = parent
	}
}

func (h *scoreHeap) pop() {
	s := *h
	last := len(s) - 1
	s[0] = s[last]
	*h = s[:last]
	h.siftDown(0)
}
