package scheduler

import (
	"cmp"
	"slices"

	"llmos/proto/util/humanize"
)

// shortageKey identifies a shape, the resource that the shape lacks, and the nodes that count.
type shortageKey struct {
	shape  taskShape
	filter int
	usable string // one bit for each node
}

// topHolders returns text that names the jobs with the largest allocations of the missing resource
// on the nodes that job may use, including jobs that this plan places. The result is cached,
// because a job listing explains many jobs with the same shape.
func (p *Plan) topHolders(job *Job, s *taskShape, filter int) string {
	r := p.capacityAfterPlan()
	if allowed := p.allowedNodes(job); allowed != nil {
		excluded := r.disableNodesOutside(allowed)
		defer r.enableNodes(excluded)
	}
	key := shortageKey{*s, filter, r.usableNodeBits()}
	if _, known := p.explained.holders[key]; !known {
		if len(p.explained.holders) == 0 || len(p.explained.holders) >= maxCachedHolderLists {
			p.explained.holders = map[shortageKey]string{}
		}
		p.explained.holders[key] = p.computeTopHolders(s, filter)
	}
	return p.explained.holders[key]
}

// allowedNodes returns the nodes that the job's constraints allow, or nil for all nodes.
func (p *Plan) allowedNodes(job *Job) nodeSet {
	if job.Where == nil && job.Volumes == nil && len(job.Near)+len(job.Apart) == 0 {
		return nil
	}
	constraints, _ := p.placerAfterPlan().resolveConstraints(job, nil)
	return constraints.nodes
}

func (fc *freeCapacity) usableNodeBits() string {
	bits := make([]byte, (len(fc.nodes)+7)/8)
	for node := range fc.nodes {
		if fc.nodes[node].usable {
			bits[node/8] |= 1 << (node % 8)
		}
	}
	return string(bits)
}

func (p *Plan) computeTopHolders(s *taskShape, filter int) string {
	sums := map[string]int64{}
	var ids []string
	p.forEachAllocatedSlot(func(jobID string, slot *Slot) {
		amount := p.usableAmount(slot, s, filter)
		if amount == 0 {
			return
		}
		if sums[jobID] == 0 {
			ids = append(ids, jobID)
		}
		sums[jobID] += amount
	})
	if len(ids) == 0 {
		return ""
	}
	slices.SortFunc(ids, func(a, b string) int { return cmp.Or(cmp.Compare(sums[b], sums[a]), cmp.Compare(a, b)) })
	return "; in use by " + humanize.TruncatedList(ids, maxNamesShown)
}

// forEachAllocatedSlot visits the slots of the running attempts and of the plan's placements.
func (p *Plan) forEachAllocatedSlot(visit func(jobID string, slot *Slot)) {
	for i := range p.running {
		for j := range p.running[i].Slots {
			visit(p.running[i].JobID, &p.running[i].Slots[j])
		}
	}
	r := p.capacityAfterPlan()
	jobs := p.placedJobsByID()
	for _, placement := range p.Placements {
		for _, g := range r.taskGroupsWithCounts(jobs[placement.JobID], placement.Counts) {
			slot := Slot{CPU: g.shape.cpu, Disk: g.shape.disk}
			for _, task := range placement.Tasks[g.firstRank : g.firstRank+g.count] {
				slot.NodeID = task.NodeID
				slot.Memory = r.nodes[r.nodeIndex(task.NodeID)].hostMemoryFor(&g.shape)
				slot.Devices = task.Devices
				slot.Ports = int32(len(task.Ports))
				visit(placement.JobID, &slot)
			}
		}
	}
}

func (p *Plan) placedJobsByID() map[string]*Job {
	jobs := map[string]*Job{}
	for i := range p.jobs {
		if p.placed[i] {
			jobs[p.jobs[i].ID] = &p.jobs[i]
		}
	}
	return jobs
}

// usableAmount returns how much of the filter's resource in slot a task of shape s could use. Nodes
// that are too small for the task and devices of other models do not count.
func (p *Plan) usableAmount(slot *Slot, s *taskShape, filter int) (amount int64) {
	r := p.capacityAfterPlan()
	held, ok := r.resolveSlot(slot)
	if !ok || !r.nodes[held.node].usable || p.capacityView(modeEmpty).tasksThatFit(int(held.node), s) == 0 {
		return 0
	}
	if filter != filterDevices {
		return scalarResources[filter].held(slot)
	}
	for _, grant := range held.devices {
		if r.devices[grant.device].matchesShape(s) {
			amount += int64(grant.share)
		}
	}
	return amount
}

// newHolderFilter returns a function that reports whether an attempt has a resource that job lacks,
// on a node that the job may use.
func (p *Plan) newHolderFilter(job *Job) func(*RunningAttempt) bool {
	r := p.capacityAfterPlan()
	allowed := p.allowedNodes(job)
	groups := slices.Clone(r.taskGroupsWithCounts(job, minRoleCounts(job)))
	tasks := 0
	for i := range groups {
		tasks += groups[i].count
	}
	isNeeded := func(slot Slot) bool {
		node := r.nodeIndex(slot.NodeID)
		if node < 0 || allowed != nil && !allowed.has(r, node) {
			return false
		}
		for i := range groups {
			s := &groups[i].shape
			wanted := min(int32(tasks), p.capacityView(modeEmpty).tasksThatFit(node, s))
			for _, filter := range []int{filterDevices, filterCPU, filterMemory, filterPorts, filterDisk} {
				if resourceFilters[filter].fit(r, node, s) < wanted && p.usableAmount(&slot, s, filter) > 0 {
					return true
				}
			}
		}
		return false
	}
	return func(run *RunningAttempt) bool { return slices.ContainsFunc(run.Slots, isNeeded) }
}
