package scheduler

import (
	"cmp"
	"slices"
)

// nodeResources is a set of resources on one node that is allocated to a task or reserved.
type nodeResources struct {
	node        int32
	ports       int32
	cpu, memory int64
	disk        int64
	devices     []deviceGrant
}

// reserveForBlockedJob keeps capacity for a blocked job. It makes a reservation at the earliest
// time at which the job can be placed. If no such time can be predicted, it holds resources on the
// least busy nodes instead.
func (sp *schedulingPass) reserveForBlockedJob(job *Job) (*backfillReservation, bool) {
	if len(sp.reservations) >= maxBackfillReservations {
		return nil, false
	}
	if sp.isStarved(job) {
		return sp.reserveForStarvedJob()
	}
	if sp.policy.Backfill != BackfillConservative && job.WaitedMS < sp.policy.HoldAfterMS {
		return nil, false
	}
	if sp.reservedCount+sp.holdCount < sp.policy.MaxReservations && sp.startSearches < maxFailedStartSearches+sp.policy.MaxReservations {
		sp.startSearches++
		small := job.atSizeStep(0)
		if k, ok := sp.findEarliestStart(&small, sp.releaseTimeline()); ok {
			k.job = job
			sp.reservedCount++
			sp.addReservation(k)
			return k, true
		}
	}
	if sp.holdCount < sp.policy.MaxHolds && sp.reservedCount+sp.holdCount < max(sp.policy.MaxHolds, sp.policy.MaxReservations) {
		if k, ok := sp.holdLeastBusyNodes(job); ok {
			sp.holdCount++
			sp.addReservation(k)
			return k, true
		}
	}
	return nil, false
}

// maxFailedStartSearches limits the unsuccessful searches for an earliest start in one pass.
const maxFailedStartSearches = 4

// holdLeastBusyNodes holds the resources that job needs on the least busy nodes on which the job
// would fit after all finite work has ended. It fails if the job would not fit on the ready nodes
// even then. Resources that the job does not need remain available.
//
// A job later in the order can only borrow the held resources until job preempts it, so the held
// nodes only become less busy. A later pass selects other nodes only if these nodes are even less
// busy. The job therefore starts, at the latest, when the longest task on the held nodes ends.
func (sp *schedulingPass) holdLeastBusyNodes(job *Job) (*backfillReservation, bool) {
	e := sp.drainedClusterPlacer()
	small := job.atSizeStep(0)
	e.prefer = sp.current.free.busyFraction
	sp.adjustFreeForBorrowers(job, 1) // so that borrowers do not move the hold to other nodes
	entries, ok := e.placeGang(&small)
	sp.adjustFreeForBorrowers(job, -1)
	if !ok {
		return nil, false
	}
	lends := !sp.policy.NoPreempt && sp.claims[job.ID] == nil && !slices.ContainsFunc(sp.reservations, func(k *backfillReservation) bool { return k.lends }) // a borrower yields to one job only
	k, shortNodes := &backfillReservation{job: job, endMS: unknownTime, lends: lends}, []int32(nil)
	for _, g := range sp.current.free.taskGroups(&small) {
		for rank := g.firstRank; rank < g.firstRank+g.count; rank++ {
			entry := &e.free.undoLog[entries[rank]]
			taken := sp.current.free.shapeOnNode(int(entry.node), &g.shape)
			part := sp.current.free.freePortionForTask(int(entry.node), &taken, entry.ports)
			sp.current.free.adjustFree(&part, -1) // so that the next task selects other devices
			k.withheld = append(k.withheld, part)
			if !part.coversShape(&taken) {
				shortNodes = append(shortNodes, part.node)
			}
		}
	}
	k.earliestStartMS = sp.earliestPossibleStart(shortNodes)
	k.releaseTo(sp.current.free)
	return k, true
}

// drainedClusterPlacer returns a placer for the ready nodes as if all finite work had ended.
// Unbounded attempts and earlier holds of this pass remain allocated.
func (sp *schedulingPass) drainedClusterPlacer() *gangPlacer {
	if sp.drained == nil {
		free := newFreeCapacity(sp.current.free.specs, sp.cpuPerGPU, modeUnboundedOnly)
		sp.drained = sp.newPlacerOn(free.subtractUnboundedJobs(sp.snapshot.Running))
	}
	return sp.drained
}

// couldEventuallyFit reports whether the job would fit on the ready nodes after all finite work has
// ended.
func (sp *schedulingPass) couldEventuallyFit(job *Job) bool {
	e := sp.drainedClusterPlacer()
	undoMark := len(e.free.undoLog)
	small := job.atSizeStep(0)
	_, ok := e.placeGang(&small)
	e.free.rollback(undoMark)
	return ok
}

// newPlacerOn returns a placer for the given capacity, with no cached failures.
func (sp *schedulingPass) newPlacerOn(in *freeCapacity) *gangPlacer {
	p := newGangPlacer(in)
	p.running = sp.snapshot.Running
	return p
}

// freshPlacer returns a placer for the pass's free capacity, with no cached failures.
func (sp *schedulingPass) freshPlacer() *gangPlacer {
	p := sp.newPlacerOn(sp.current.free)
	p.placed, p.nodesByJobName, p.artifactNodes = sp.current.placed, sp.current.nodesByJobName, sp.current.artifactNodes
	return p
}

// busyFraction returns the allocated fraction of a node's devices, from 0 to 1. For a shape without
// devices, it returns the allocated fraction of the node's CPU.
func (fc *freeCapacity) busyFraction(node int, s *taskShape) float64 {
	n, spec := &fc.nodes[node], &fc.specs[node]
	if s.gpus == 0 {
		return 1 - freeFraction(n.cpu, spec.CPU)
	}
	return 1 - freeFraction(n.freeShare, int64(n.endDevice-n.firstDevice)*wholeDeviceShare)
}

// freePortionForTask returns the part of one task's request that is currently free on the node.
func (fc *freeCapacity) freePortionForTask(node int, s *taskShape, ports int32) nodeResources {
	n := &fc.nodes[node]
	k := nodeResources{node: int32(node), cpu: clampToAvailable(s.cpu, n.cpu), memory: clampToAvailable(n.hostMemoryFor(s), n.memory), disk: clampToAvailable(s.disk, n.disk),
		ports: int32(clampToAvailable(int64(ports), int64(n.ports)))}
	for _, at := range fc.leastUsedDevices(node, s) {
		d := &fc.devices[at]
		g := deviceGrant{device: at, share: max(0, d.shareFree), memory: max(0, d.memFree)}
		if s.share != 0 {
			g.share = int32(clampToAvailable(int64(d.shareNeeded(s)), int64(d.shareFree)))
			g.memory = clampToAvailable(d.memoryForShare(s), d.memFree)
		}
		k.devices = append(k.devices, g)
	}
	return k
}

// coversShape reports whether r contains all resources that a task of shape s needs.
func (r *nodeResources) coversShape(s *taskShape) bool {
	if r.cpu < s.cpu || r.memory < s.memory || r.disk < s.disk || len(r.devices) < int(s.gpus) {
		return false
	}
	return !slices.ContainsFunc(r.devices, func(g deviceGrant) bool { return g.share < cmp.Or(int32(s.share), wholeDeviceShare) })
}

func clampToAvailable(want, have int64) int64 { return max(0, min(want, have)) }

// leastUsedDevices returns up to s.gpus devices of the node that match s, largest free share first.
func (fc *freeCapacity) leastUsedDevices(node int, s *taskShape) []int32 {
	var at []int32
	for i := fc.nodes[node].firstDevice; i < fc.nodes[node].endDevice; i++ {
		if d := &fc.devices[i]; d.available && d.matchesShape(s) {
			at = append(at, i)
		}
	}
	slices.SortStableFunc(at, func(a, b int32) int { return cmp.Compare(fc.devices[b].shareFree, fc.devices[a].shareFree) })
	return at[:min(len(at), int(s.gpus))]
}

// nodeIndexes returns the sorted indexes of the nodes that b withholds, plans to use or closes.
func (b *backfillReservation) nodeIndexes() []int32 {
	var nodes []int32
	for i := range b.withheld {
		nodes = append(nodes, b.withheld[i].node)
	}
	for i := range b.planned {
		nodes = append(nodes, b.planned[i].node)
	}
	nodes = append(nodes, b.closedNodes...)
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// nodeIDs is like nodeIndexes but returns node IDs.
func (b *backfillReservation) nodeIDs(r *freeCapacity) []string {
	var ids []string
	for _, node := range b.nodeIndexes() {
		ids = append(ids, r.specs[node].ID)
	}
	return ids
}
