package scheduler

import (
	"cmp"
	"slices"
)

// gangPlacer places gangs on one freeCapacity and caches failures. Free capacity only shrinks
// during a pass, so after a request fails, every equal or larger request fails too.
type gangPlacer struct {
	free           *freeCapacity
	running        []RunningAttempt                     // for near and apart
	prefer         func(node int, s *taskShape) float64 // ranks nodes ahead of the score, lowest first; may be nil
	limit          func(job *Job) nodeSet               // allowed nodes; a nil func or nil result allows all
	counts         []int32                              // tasks per role of the last gang; nil if not elastic
	placed         []placedGang                         // gangs placed in this pass
	nodesByJobName map[jobSelector]*[2]nodeSet          // cached results of nodesRunningJob
	artifactNodes  map[string][]int32                   // nodes that store each artifact; nil until first use
	shortlist      nodeShortlist                        // reused between gangs
	failed         []taskGroup
	failedGangs    map[failedGangKey]bool
}

func newGangPlacer(r *freeCapacity) *gangPlacer {
	return &gangPlacer{free: r, failedGangs: map[failedGangKey]bool{}}
}

// taskGroup is one role of a gang during placement: count tasks of the same shape.
type taskGroup struct {
	shape      taskShape
	kinds      deviceKindSet // device kinds that the role accepts, even if shape is narrowed to one model
	count      int
	firstRank  int
	rendezvous bool // the first task needs an extra port
}

// failedGangKey identifies the exact request of a gang that failed, including all roles and
// constraints.
type failedGangKey struct {
	groups [4]struct {
		shape      taskShape
		count      int
		rendezvous bool
	}
	constraintKey
}

// maxFailedGroups limits gangPlacer.failed, which is scanned for each job.
const maxFailedGroups = 64

// placeGang allocates resources for the whole gang and returns the undo log index of each rank. On
// failure, nothing is allocated. An elastic gang gets as many tasks as fit, and the counts are
// stored in p.counts.
func (p *gangPlacer) placeGang(job *Job) ([]int, bool) {
	p.counts = nil
	for i := range job.Roles {
		if job.Roles[i].isElastic() {
			return p.placeElasticGang(job)
		}
	}
	return p.placeWithCounts(job, nil)
}

// placeWithCounts is placeGang with a fixed task count for each role. If counts is nil, each role's
// Count is used.
func (p *gangPlacer) placeWithCounts(job *Job, counts []int32) ([]int, bool) {
	d, ok := p.resolveConstraints(job, counts)
	if !ok {
		return nil, false
	}
	groups := p.free.taskGroupsWithCounts(job, counts)
	if entries, ok := p.placeOnSeparateDevices(&d, groups); ok {
		return entries, true
	}
	return p.placePreferringGoodNodes(&d, groups)
}

// placePreferringGoodNodes first tries to place the gang without the nodes that the job avoids.
func (p *gangPlacer) placePreferringGoodNodes(d *placementConstraints, groups []taskGroup) ([]int, bool) {
	if len(d.avoid) > 0 {
		kind := *d
		kind.nodes, kind.cacheable = p.free.excludeNodes(d.nodes, d.avoid), false
		if entries, ok := p.placePreferringPermanent(&kind, groups); ok {
			return entries, true
		}
	}
	return p.placePreferringPermanent(d, groups)
}

// placePreferringOneModel tries each acceptable device model separately before allowing a mix of
// models. Synchronized ranks run at the speed of the slowest device.
func (p *gangPlacer) placePreferringOneModel(d *placementConstraints, groups []taskGroup) ([]int, bool) {
	if p.isKnownToFail(d, groups) {
		return nil, false
	}
	for _, model := range p.free.candidateModels(groups) {
		if entries, ok := p.placeGroups(d, p.free.restrictGroupsToModel(groups, model)); ok {
			return entries, true
		}
	}
	return p.placeGroups(d, groups)
}

func (fc *freeCapacity) taskGroups(job *Job) []taskGroup { return fc.taskGroupsWithCounts(job, nil) }

func (fc *freeCapacity) taskGroupsWithCounts(job *Job, counts []int32) []taskGroup {
	return fc.appendTaskGroups(make([]taskGroup, 0, len(job.Roles)), job, counts)
}

func (fc *freeCapacity) appendTaskGroups(groups []taskGroup, job *Job, counts []int32) []taskGroup {
	rendezvous := job.Rendezvous && (counts == nil || hasMultipleTasks(counts))
	rank := 0
	for i := range job.Roles {
		role := &job.Roles[i]
		count := int(role.Count)
		if counts != nil {
			count = int(counts[i])
		}
		s := fc.shapeForRequest(&role.Task)
		groups = append(groups, taskGroup{shape: s, kinds: s.kinds, count: count, firstRank: rank, rendezvous: rendezvous && rank == 0})
		rank += count
	}
	return groups
}

// candidateModels returns the device models to try one at a time, smallest memory first. It returns
// nil if the gang cannot end up with mixed models.
func (fc *freeCapacity) candidateModels(groups []taskGroup) []int16 {
	tasks := 0
	var models []int16
	for i := range groups {
		if s := &groups[i].shape; s.gpus > 0 && s.model < 0 {
			tasks += groups[i].count
			for _, m := range fc.acceptedModels(s) {
				if !slices.Contains(models, m) {
					models = append(models, m)
				}
			}
		}
	}
	if tasks < 2 || len(models) < 2 {
		return nil
	}
	return models
}

func (fc *freeCapacity) restrictGroupsToModel(groups []taskGroup, model int16) []taskGroup {
	groups = slices.Clone(groups)
	for i := range groups {
		if s := &groups[i].shape; s.gpus > 0 && s.model < 0 {
			*s = fc.restrictShapeToModel(*s, model)
		}
	}
	return groups
}

// isKnownToFail reports whether an identical gang has already failed, or some role requests at
// least as much as a role that has failed.
func (p *gangPlacer) isKnownToFail(d *placementConstraints, groups []taskGroup) bool {
	for i := range groups {
		g := &groups[i]
		for j := range p.failed {
			if f := &p.failed[j]; g.count >= f.count && g.shape.requiresAtLeast(&f.shape) {
				return true
			}
		}
	}
	if len(p.failedGangs) == 0 {
		return false
	}
	key, known := gangCacheKey(d, groups)
	return known && p.failedGangs[key]
}

func gangCacheKey(d *placementConstraints, groups []taskGroup) (key failedGangKey, fits bool) {
	if len(groups) > len(key.groups) || !d.cacheable {
		return key, false
	}
	key.constraintKey = d.constraintKey
	for i := range groups {
		g := &groups[i]
		key.groups[i].shape, key.groups[i].count, key.groups[i].rendezvous = g.shape, g.count, g.rendezvous
	}
	return key, true
}

func (p *gangPlacer) placeGroups(d *placementConstraints, groups []taskGroup) ([]int, bool) {
	if p.isKnownToFail(d, groups) {
		return nil, false
	}
	worldSize := 0
	for i := range groups {
		g := &groups[i]
		if g.count == 1 && d.unconstrained {
			worldSize++
			continue // for one task, node selection detects failure just as quickly
		}
		if p.free.indexForShape(&g.shape).countFitsUpTo(p.free, int64(g.count)) < int64(g.count) {
			if len(p.failed) < maxFailedGroups {
				p.failed = append(p.failed, *g)
			}
			return nil, false
		}
		worldSize += g.count
	}
	undoMark := len(p.free.undoLog)
	gang := &gangPlacement{gangPlacer: p, constraints: d, groups: sortLargestFirst(groups), entries: make([]int, worldSize)}
	if gang.place() {
		return gang.entries, true
	}
	p.free.rollback(undoMark)
	if len(groups) == 1 && groups[0].count == 1 && d.unconstrained && !groups[0].rendezvous && len(p.failed) < maxFailedGroups {
		p.failed = append(p.failed, groups[0])
	} else if key, known := gangCacheKey(d, groups); known {
		p.failedGangs[key] = true
	}
	return nil, false
}

// sortLargestFirst returns the groups sorted by request per task, largest first. The tasks that are
// hardest to place then get the first choice of nodes.
func sortLargestFirst(groups []taskGroup) []taskGroup {
	if len(groups) < 2 {
		return groups
	}
	groups = slices.Clone(groups)
	slices.SortStableFunc(groups, func(a, b taskGroup) int {
		return cmp.Or(
			cmp.Compare(b.shape.totalDeviceShare(), a.shape.totalDeviceShare()),
			cmp.Compare(b.shape.cpu, a.shape.cpu),
			cmp.Compare(b.shape.memory, a.shape.memory))
	})
	return groups
}

// gangPlacement holds the state of one gang during placement.
type gangPlacement struct {
	*gangPlacer
	constraints *placementConstraints
	groups      []taskGroup
	entries     []int   // undo log index, by rank
	usedNodes   []int32 // nodes that the gang uses so far
}

// placeOnFewestNodes places n tasks of a group, starting with task number from, on as few of the
// given nodes as possible. Each node gets consecutive ranks.
func (g *gangPlacement) placeOnFewestNodes(group *taskGroup, from, n int, nodes nodeSet) bool {
	r := g.free
	if g.constraints.onePerNode {
		return g.placeOnSeparateNodes(group, from, n, nodes)
	}
	if n == 1 && g.constraints.unconstrained && g.prefer == nil && len(g.entries) == 1 && r.isFirstRequestForShape(&group.shape) {
		node := r.scanForBestNode(&group.shape)
		if node < 0 {
			return false
		}
		g.entries[group.firstRank+from] = r.allocateTask(node, &group.shape, 0)
		return true
	}
	local := nodes != nil || g.prefer != nil || g.constraints.extraCost != nil
	opened := false
	for done := 0; done < n; {
		shape, more := group.shape, int32(0)
		if group.rendezvous && from+done == 0 {
			more = 1
			shape.ports++
		}
		x := r.indexForShape(&shape)
		node := g.pickAlreadyUsedNode(x, nodes)
		switch {
		case node >= 0:
		case !local:
			node = x.pickNodeForTasks(r, n-done)
		case n == 1:
			node = g.pickBestNode(x, nodes)
		default:
			if !opened || more > 0 {
				g.shortlist.rebuild(g, x, nodes)
				opened = more == 0
			}
			node = g.shortlist.pickNodeForTasks(g, n-done)
		}
		if node < 0 {
			return false
		}
		here := r.limitTasksByPorts(node, &group.shape, min(int(r.tasksThatFit(node, &group.shape)), n-done), more)
		if here == 0 {
			return false // unreachable: the index reported a fit
		}
		for range here {
			g.entries[group.firstRank+from+done] = r.allocateTask(node, &group.shape, more)
			more = 0
			done++
		}
		if !slices.Contains(g.usedNodes, int32(node)) {
			g.usedNodes = append(g.usedNodes, int32(node))
		}
		if opened {
			g.shortlist.addNode(g, r.indexForShape(&group.shape), node)
		}
	}
	return true
}

// pickAlreadyUsedNode returns the node that fits the most tasks among the nodes that the gang
// already uses, or -1. It returns -1 for tasks without devices, which gain little from sharing a
// node.
func (g *gangPlacement) pickAlreadyUsedNode(x *shapeIndex, nodes nodeSet) int {
	best, highest := -1, int32(0)
	if x.shape.gpus == 0 {
		return best
	}
	for _, node := range g.usedNodes {
		if fit := x.tasksThatFit(g.free, int(node)); fit > highest && nodes.has(g.free, int(node)) {
			best, highest = int(node), fit
		}
	}
	return best
}

// limitTasksByPorts reduces tasks until the node has enough ports for the tasks plus the given
// number of extra ports.
func (fc *freeCapacity) limitTasksByPorts(node int, s *taskShape, tasks int, more int32) int {
	for tasks > 0 && int64(fc.nodes[node].ports) < int64(tasks)*int64(s.ports)+int64(more) {
		tasks--
	}
	return tasks
}
