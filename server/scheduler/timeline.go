package scheduler

import (
	"cmp"
	"slices"
)

// releaseSchedule lists the predicted times at which resources become free. It covers running
// attempts, claims and the placements of this pass.
type releaseSchedule struct {
	events   []releaseEvent // sorted by time
	unmerged []releaseEvent // added in this pass and not yet merged into events
	loaded   bool
}

// releaseEvent is the predicted release of one attempt's resources.
type releaseEvent struct {
	atMS  int64
	order int32           // orders events with equal times
	run   int32           // index in Snapshot.Running, or -1
	parts []nodeResources // released resources; for a running attempt, nil until first use
	claim *activeClaim    // if set, the event applies only while this claim is withheld
}

// addPlacement records that the resources allocated since undoMark will be released at endMS.
func (s *releaseSchedule) addPlacement(r *freeCapacity, endMS int64, undoMark int) {
	if endMS == unknownTime {
		return
	}
	s.unmerged = append(s.unmerged, releaseEvent{atMS: endMS, run: -1, parts: r.allocationsSince(undoMark)})
}

// allocationsSince returns a copy of the allocations made since the undo log had length undoMark.
func (fc *freeCapacity) allocationsSince(undoMark int) []nodeResources {
	parts := make([]nodeResources, 0, len(fc.undoLog)-undoMark)
	for _, entry := range fc.undoLog[undoMark:] {
		parts = append(parts, nodeResources{node: entry.node, ports: entry.ports, cpu: entry.cpu, memory: entry.memory, disk: entry.disk,
			devices: slices.Clone(fc.grants[entry.firstGrant:entry.endGrant])})
	}
	return parts
}

// maxReleaseEvents limits the ends of running attempts that a pass considers, earliest first. A job
// that could start only after more ends gets no backfill reservation.
const maxReleaseEvents = 8192

// releaseTimeline returns the predicted release events, sorted by time.
func (sp *schedulingPass) releaseTimeline() []releaseEvent {
	p := &sp.timeline
	if !p.loaded {
		p.loaded = true
		p.events = sp.runningReleases()
		for _, c := range sp.claimList {
			if at := endTime(sp.snapshot.NowMS, c.durationMS); at != unknownTime {
				p.unmerged = append(p.unmerged, releaseEvent{atMS: at, run: -1, parts: c.parts, claim: c})
			}
		}
	}
	if len(p.unmerged) > 0 {
		for i := range p.unmerged {
			p.unmerged[i].order = int32(len(p.events) + i)
		}
		p.events = append(p.events, p.unmerged...)
		p.unmerged = nil
		slices.SortFunc(p.events, func(a, b releaseEvent) int { return cmp.Or(cmp.Compare(a.atMS, b.atMS), cmp.Compare(a.order, b.order)) })
	}
	return p.events
}

// runningReleases returns the earliest predicted ends of running attempts, at most
// maxReleaseEvents.
func (sp *schedulingPass) runningReleases() []releaseEvent {
	type end struct {
		atMS int64
		run  int32
	}
	var ends []end
	for i := range sp.snapshot.Running {
		at := expectedReleaseTime(&sp.snapshot.Running[i], sp.snapshot.NowMS)
		if sp.stopped[sp.snapshot.Running[i].JobID] {
			at = sp.snapshot.NowMS + expectedStopMS
		}
		if at != unknownTime {
			ends = append(ends, end{at, int32(i)})
		}
	}
	slices.SortFunc(ends, func(a, b end) int {
		if a.atMS != b.atMS {
			return cmp.Compare(a.atMS, b.atMS)
		}
		return cmp.Compare(a.run, b.run)
	})
	first := make([]releaseEvent, min(len(ends), maxReleaseEvents))
	for i := range first {
		first[i] = releaseEvent{atMS: ends[i].atMS, run: ends[i].run}
	}
	return first
}

// releasedResources returns the resources that event e releases.
func (sp *schedulingPass) releasedResources(e *releaseEvent) []nodeResources {
	if e.claim != nil && !e.claim.withheld {
		return nil // the claim's job has started and has its own event
	}
	if e.parts == nil && e.run >= 0 {
		e.parts = sp.attemptResources(int(e.run))
	}
	return e.parts
}

// attemptResources returns the resources of Snapshot.Running[run]. The result is cached and must
// not be modified.
func (sp *schedulingPass) attemptResources(run int) []nodeResources {
	if sp.attemptResourceCache == nil {
		sp.attemptResourceCache = make([][]nodeResources, len(sp.snapshot.Running))
	}
	if sp.attemptResourceCache[run] == nil {
		sp.attemptResourceCache[run] = sp.current.free.resolveSlots(sp.snapshot.Running[run].Slots)
	}
	return sp.attemptResourceCache[run]
}

// resolveSlots calls resolveSlot for each slot and omits the slots whose node is missing.
func (fc *freeCapacity) resolveSlots(slots []Slot) []nodeResources {
	parts := make([]nodeResources, 0, len(slots))
	for i := range slots {
		if k, ok := fc.resolveSlot(&slots[i]); ok {
			parts = append(parts, k)
		}
	}
	return parts
}

// resolveSlot converts the node and device IDs of a slot to indexes, omitting missing and
// unavailable devices. It returns false if the node is missing.
func (fc *freeCapacity) resolveSlot(s *Slot) (nodeResources, bool) {
	node := fc.nodeIndex(s.NodeID)
	if node < 0 {
		return nodeResources{}, false
	}
	k := nodeResources{node: int32(node), cpu: s.CPU, memory: s.Memory, disk: s.Disk, ports: s.Ports}
	first := fc.nodes[node].firstDevice
	for _, g := range s.Devices {
		for j := range fc.specs[node].Devices {
			if at := first + int32(j); fc.specs[node].Devices[j].ID == g.DeviceID && fc.devices[at].available {
				k.devices = append(k.devices, deviceGrant{device: at, share: g.Share, memory: g.Memory})
			}
		}
	}
	return k, true
}

// adjustFree adds k to the free capacity (sign 1) or subtracts k (sign -1). Free amounts can become
// negative when resources are claimed before they are released.
func (fc *freeCapacity) adjustFree(k *nodeResources, sign int64) {
	n := &fc.nodes[k.node]
	n.cpu += sign * k.cpu
	n.memory += sign * k.memory
	n.disk += sign * k.disk
	n.ports += int32(sign) * k.ports
	for _, g := range k.devices {
		fc.adjustDevice(n, g.device, int32(sign)*g.share, sign*g.memory)
	}
	fc.markChanged(int(k.node))
}

// trialCapacity is a copy of some nodes of a pass's capacity model. It is used to test whether a
// gang would fit if other resources were free.
type trialCapacity struct {
	free       *freeCapacity
	main       *freeCapacity
	mainIndex  []int32         // node index in main, by node index in free
	localIndex map[int32]int32 // inverse of mainIndex

	running []RunningAttempt

	groups    []taskGroup // groups of the job passed to setJob
	fitCounts [][]int32   // tasks that fit, by group and node
	totals    []int64     // sum of fitCounts, by group
	dirty     []int32     // nodes whose fitCounts are stale
}

// newTrial returns a trial with a copy of the current state of the given nodes. It sorts nodes in
// place.
func (p *passResources) newTrial(nodes []int32) *trialCapacity {
	r := p.current.free
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)
	spec := make([]Node, len(nodes))
	for i, node := range nodes {
		spec[i] = r.specs[node]
	}
	t := &trialCapacity{free: newFreeCapacity(spec, r.cpuPerGPU, modeFree), main: r, mainIndex: nodes,
		localIndex: make(map[int32]int32, len(nodes)), running: p.current.running}
	t.free.setPrices(r.pricing.prices)
	for i, node := range nodes {
		t.localIndex[node] = int32(i)
		n, m := &t.free.nodes[i], &r.nodes[node]
		n.cpu, n.memory, n.disk, n.ports, n.usable, n.closedCount = m.cpu, m.memory, m.disk, m.ports, m.usable, m.closedCount
		for j := range n.endDevice - n.firstDevice {
			d, from := &t.free.devices[n.firstDevice+j], &r.devices[m.firstDevice+j]
			t.free.adjustDevice(n, n.firstDevice+j, from.shareFree-d.shareFree, from.memFree-d.memFree)
		}
		t.free.markChanged(i)
	}
	return t
}

// adjustFree is like freeCapacity.adjustFree, but k uses the indexes of the main model. Nodes
// outside the trial are ignored.
func (t *trialCapacity) adjustFree(k *nodeResources, sign int64) {
	i, ok := t.localIndex[k.node]
	if !ok {
		return
	}
	local := *k
	local.node = i
	offset := t.free.nodes[i].firstDevice - t.main.nodes[k.node].firstDevice
	local.devices = slices.Clone(k.devices)
	for j := range local.devices {
		local.devices[j].device += offset
	}
	t.free.adjustFree(&local, sign)
	t.dirty = append(t.dirty, i)
}

// adjustClosed increments (by 1) or decrements (by -1) the number of reservations that close a node
// of the main model.
func (t *trialCapacity) adjustClosed(node int32, by int) {
	if i, ok := t.localIndex[node]; ok {
		t.free.nodes[i].closedCount += int16(by)
		t.free.updateUsable(int(i))
		t.dirty = append(t.dirty, i)
	}
}

func (t *trialCapacity) adjustFreeAll(parts []nodeResources, sign int64) {
	for i := range parts {
		t.adjustFree(&parts[i], sign)
	}
}

// placeGang places a gang in the trial and returns the resources of each rank, using the indexes of
// the main model.
func (t *trialCapacity) placeGang(job *Job) ([]nodeResources, bool) {
	entries, ok := t.newPlacer().placeGang(job)
	if !ok {
		return nil, false
	}
	return t.resourcesOf(entries), true
}

// resourcesOf returns the resources of the given undo log entries, using the indexes of the main
// model.
func (t *trialCapacity) resourcesOf(entries []int) []nodeResources {
	parts := make([]nodeResources, len(entries))
	for rank, at := range entries {
		entry := &t.free.undoLog[at]
		main := t.mainIndex[entry.node]
		offset := t.main.nodes[main].firstDevice - t.free.nodes[entry.node].firstDevice
		parts[rank] = nodeResources{node: main, ports: entry.ports, cpu: entry.cpu, memory: entry.memory, disk: entry.disk,
			devices: slices.Clone(t.free.grants[entry.firstGrant:entry.endGrant])}
		for j := range parts[rank].devices {
			parts[rank].devices[j].device += offset
		}
	}
	return parts
}

func (t *trialCapacity) newPlacer() *gangPlacer {
	p := newGangPlacer(t.free)
	p.running = t.running
	return p
}

// gangFits reports whether the gang can be placed, and leaves the trial unchanged.
func (t *trialCapacity) gangFits(job *Job) bool {
	undoMark := len(t.free.undoLog)
	_, ok := t.newPlacer().placeGang(job)
	t.free.rollback(undoMark)
	return ok
}

// setJob sets the job that mayFit checks.
func (t *trialCapacity) setJob(job *Job) {
	t.groups = t.free.taskGroups(job)
	t.totals = make([]int64, len(t.groups))
	t.fitCounts = make([][]int32, len(t.groups))
	for g := range t.groups {
		t.fitCounts[g] = make([]int32, len(t.mainIndex))
	}
	t.dirty = t.dirty[:0]
	for i := range t.mainIndex {
		t.dirty = append(t.dirty, int32(i))
	}
}

// mayFit reports whether each role, considered separately, fits in the trial. The check is cheap,
// because only the nodes that changed since the last call are examined.
func (t *trialCapacity) mayFit() bool {
	for _, i := range t.dirty {
		for g := range t.groups {
			now := t.free.tasksThatFit(int(i), &t.groups[g].shape)
			t.totals[g] += int64(now - t.fitCounts[g][i])
			t.fitCounts[g][i] = now
		}
	}
	t.dirty = t.dirty[:0]
	for g := range t.groups {
		if t.totals[g] < int64(t.groups[g].count) {
			return false
		}
	}
	return true
}

// nodesFittingAnyGroup returns the nodes on which a task of at least one group currently fits.
func (fc *freeCapacity) nodesFittingAnyGroup(groups []taskGroup) []int32 {
	var nodes []int32
	for node := range fc.nodes {
		for i := range groups {
			if fc.tasksThatFit(node, &groups[i].shape) > 0 {
				nodes = append(nodes, int32(node))
				break
			}
		}
	}
	return nodes
}
