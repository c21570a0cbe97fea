package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
)

const (
	maxNamesShown        = 3    // maximum names listed in a reason
	maxCachedHolderLists = 1024 // maximum cached results of topHolders
)

// Explain returns the reason why a pending job was not placed. ok is false if the plan placed the
// job or the job is not pending in the snapshot. The cost is linear in the number of nodes.
func (p *Plan) Explain(jobID string) (reason PendingReason, ok bool) {
	return p.ExplainWithJobsAhead(jobID, 0)
}

// ExplainWithJobsAhead is like Explain. more is the number of jobs that are ahead of this job but
// were omitted from the snapshot.
func (p *Plan) ExplainWithJobsAhead(jobID string, more int) (reason PendingReason, ok bool) {
	i := p.jobIndex(jobID)
	if i < 0 || p.placed[i] {
		return PendingReason{}, false
	}
	p.explained.mu.Lock() // trial placements modify the cached capacity models
	defer p.explained.mu.Unlock()
	return p.addTimingDetails(i, more, p.withProtectedJobs(i, p.primaryReason(i))), true
}

// primaryReason returns the dominant reason why job i is pending: the recorded blockReason if there
// is one, or else the missing capacity.
func (p *Plan) primaryReason(i int) PendingReason {
	if b, ok := p.blocks[i]; ok {
		return p.explainBlock(&p.jobs[i], &b)
	}
	return p.explainUnplaced(&p.jobs[i])
}

// reservedNodeNames returns the sorted names of the nodes in reservation k.
func (p *Plan) reservedNodeNames(k *backfillReservation) []string {
	var names []string
	for _, node := range k.nodeIndexes() {
		names = append(names, p.nodes[node].displayName())
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (n *Node) displayName() string { return cmp.Or(n.Name, n.ID) }

func (p *Plan) explainUnplaced(job *Job) PendingReason {
	r := p.capacityAfterPlan()
	if len(r.specs) == 0 {
		return noNodesReason()
	}
	if reason := p.capacityView(modeRegistered).checkFeasible(job); reason.Cause != CauseNone {
		return reason
	}
	if reason := p.explainDisksOfVolumes(job); reason.Cause != CauseNone {
		return reason
	}
	if reason := r.explainNotReady(job, p.capacityView(modeEmpty)); reason.Cause != CauseNone {
		return reason
	}
	if reason := p.explainBlockedByUnbounded(job); reason.Cause != CauseNone {
		return reason
	}
	return p.explainNoCapacity(job)
}

// explainNoCapacity explains a job that would fit on the ready nodes if the nodes were empty.
func (p *Plan) explainNoCapacity(job *Job) PendingReason {
	r := p.capacityAfterPlan()
	for i, g := range r.taskGroupsWithCounts(job, minRoleCounts(job)) {
		if r.countFitsUpTo(&g.shape, int64(g.count)) < int64(g.count) {
			return p.explainRoleShortage(job, &job.Roles[i], &g)
		}
	}
	if reason := p.explainConstraints(job); reason.Cause != CauseNone {
		return reason
	}
	if reason := p.explainTopology(job); reason.Cause != CauseNone {
		return reason
	}
	return p.explainFitsButPending(job)
}

// explainFitsButPending explains a job that is pending although each role would fit separately.
func (p *Plan) explainFitsButPending(job *Job) PendingReason {
	if reason, ok := p.explainHeldForOthers(job); ok {
		return reason
	}
	if p.Truncated {
		return PendingReason{Cause: CauseNextPass, Text: "waiting for the next scheduling pass", Remedy: "no action is needed"}
	}
	if len(job.Roles) > 1 {
		return PendingReason{Cause: CauseFragmented, Text: "each role fits separately, but not all roles fit at the same time", Remedy: "wait for other jobs to release resources"}
	}
	return PendingReason{Cause: CausePorts, Text: "no node with capacity for rank 0 has a free rendezvous port", Remedy: "increase the port range of the agents"}
}

// withHookFailure adds the hook failure that drained n to the reason. n may be nil.
func (r PendingReason) withHookFailure(n *Node) PendingReason {
	if n != nil {
		r.Text += fmt.Sprintf("; on %s, %s", n.displayName(), n.HookFailure)
		r.Remedy = "llmos retries a failed hook automatically; to list the failures, run: llmos status"
	}
	return r
}

// explainNotReady explains a job that would fit if every registered node were ready and every
// device were healthy. It returns the zero reason for other jobs.
func (fc *freeCapacity) explainNotReady(job *Job, empty *freeCapacity) PendingReason {
	if job.Where != nil {
		defer empty.enableNodes(empty.disableNodesOutside(empty.evaluateCondition(job.Where).nodes))
	}
	var unreachable, drained, unfit, outdated []string
	var hookDrained *Node
	unhealthy := 0
	for i := range fc.specs {
		n := &fc.specs[i]
		switch {
		case n.Status != NodeReady:
			unreachable = append(unreachable, n.displayName())
			continue
		case n.Outdated:
			outdated = append(outdated, n.displayName())
			continue
		case n.Unfit:
			unfit = append(unfit, n.displayName())
			continue
		case n.Drained:
			drained = append(drained, n.displayName())
			if hookDrained == nil && n.HookFailure != "" {
				hookDrained = n
			}
			continue
		}
		for j := range n.Devices {
			if !n.Devices[j].Available {
				unhealthy++
			}
		}
	}
	away := humanize.UnavailableNodes(unreachable, drained, unfit, outdated)
	if len(unreachable)+len(drained)+len(unfit)+len(outdated) == len(fc.specs) {
		remedy := humanize.UnavailableNodesHint(unreachable, drained, outdated)
		return PendingReason{Cause: CauseNotReady, Text: "no node is ready: " + away, Remedy: remedy}.withHookFailure(hookDrained)
	}
	missing := false
	for _, g := range empty.taskGroupsWithCounts(job, minRoleCounts(job)) {
		missing = missing || empty.countFitsUpTo(&g.shape, int64(g.count)) < int64(g.count)
	}
	switch {
	case !missing:
		return PendingReason{}
	case len(drained) > 0:
		return PendingReason{Cause: CauseNotReady, Text: "needs nodes that are not schedulable: " + away,
			Remedy: "restore these nodes or add nodes; to undo a drain, run: llmos drain NODE --undo"}.withHookFailure(hookDrained)
	case len(outdated) > 0:
		return PendingReason{Cause: CauseNotReady, Text: "needs nodes that are not schedulable: " + away,
			Remedy: humanize.UpgradeAgentsHint}
	case len(unfit) > 0:
		return PendingReason{Cause: CauseNotReady, Text: "needs nodes that are not schedulable: " + away,
			Remedy: "find the problem with llmos nodes, fix it, and then run: llmos repair NODE"}
	case len(unreachable) > 0:
		return PendingReason{Cause: CauseNotReady, Text: "needs nodes that are not ready: " + away, Remedy: "restore these nodes or add nodes"}
	case unhealthy > 0:
		return PendingReason{Cause: CauseNotReady, Text: fmt.Sprintf("not enough healthy GPUs: the ready nodes have %s", humanize.Plural(int64(unhealthy), "unhealthy GPU")),
			Remedy: "to see the GPU errors, run: llmos nodes"}
	}
	return PendingReason{}
}

// explainRoleShortage explains a role that does not fit now but would fit on empty nodes.
func (p *Plan) explainRoleShortage(job *Job, role *Role, g *taskGroup) PendingReason {
	r, s := p.capacityAfterPlan(), &g.shape
	if s.wholeNode {
		return p.explainWholeNodeShortage(job, g)
	}
	if s.gpus > 0 {
		if reason := p.explainGPUShortage(job, role, g); reason.Cause != CauseNone {
			return reason
		}
	}
	if plain := *s; s.image {
		if plain.image = false; r.countFitsUpTo(&plain, int64(g.count)) >= int64(g.count) {
			return PendingReason{Cause: CauseContainerRuntime, Text: "needs a container runtime, but only nodes without a container runtime have enough free capacity",
				Remedy: "wait for tasks to finish on the nodes with a container runtime, or install Docker, Podman or Apptainer on more nodes"}
		}
	}
	for _, i := range []int{filterCPU, filterMemory, filterPorts, filterDisk} {
		q := scalarResources[i]
		if s.gpus > 0 {
			if highest, short := r.maxFreeOnGPUNodes(s, g.count, i); short {
				requested := q.format(q.requested(s))
				if i == filterMemory {
					requested += r.describeUnifiedMemory(s)
				}
				return PendingReason{Cause: q.cause,
					Text:   fmt.Sprintf("%s free, but not enough %s on the same nodes: %s %s, and the most free on one such node is %s", humanize.GPUCountWithVerb(r.countFreeDevices(s), role.Task.describeDeviceType()), resourceFilters[i].name, requestSentencePrefix(job, role), requested, q.format(highest)),
					Remedy: r.prependDiskCleanupHint(i, "request less of that resource, or wait for tasks on those nodes to finish")}
			}
			continue
		}
		if r.countFitsByResource(s, i) < int64(g.count) {
			return p.explainResourceShortage(job, i, g)
		}
	}
	return PendingReason{Cause: CauseFragmented, Text: "enough resources are free in total, but no node has both the requested CPUs and memory free",
		Remedy: "wait for tasks on one node to finish"}
}

// countFitsByResource returns how many tasks of shape s fit on the usable nodes if only
// resourceFilters[filter] is considered.
func (fc *freeCapacity) countFitsByResource(s *taskShape, filter int) int64 {
	var sum int64
	for node := range fc.nodes {
		if fc.nodes[node].usable {
			sum += int64(resourceFilters[filter].fit(fc, node, s))
		}
	}
	return sum
}

// maxFreeOnGPUNodes returns the largest free amount of the filter's resource on any node that has
// devices for a task. short reports whether fewer than count tasks fit when both the devices and
// that resource are considered.
func (fc *freeCapacity) maxFreeOnGPUNodes(s *taskShape, count, filter int) (highest int64, short bool) {
	var sum int64
	for node := range fc.nodes {
		if !fc.nodes[node].usable {
			continue
		}
		if devices := fitByDevices(fc, node, s); devices > 0 {
			highest = max(highest, scalarResources[filter].free(&fc.nodes[node]))
			sum += int64(min(devices, resourceFilters[filter].fit(fc, node, s)))
		}
	}
	return highest, sum < int64(count)
}

// countFreeDevices returns the number of completely free devices on usable nodes that match s.
func (fc *freeCapacity) countFreeDevices(s *taskShape) int64 {
	var free int64
	for i := range fc.devices {
		if d := &fc.devices[i]; d.available && d.isFullyFree() && d.matchesShape(s) && fc.nodes[fc.nodeOfDevice(i)].usable {
			free++
		}
	}
	return free
}

// nodeOfDevice returns the index of the node that contains fc.devices[device].
func (fc *freeCapacity) nodeOfDevice(device int) int {
	node, _ := slices.BinarySearchFunc(fc.nodes, int32(device), func(n nodeCapacity, at int32) int {
		if n.endDevice <= at {
			return -1
		}
		return 1
	})
	return node
}

func (p *Plan) explainGPUShortage(job *Job, role *Role, g *taskGroup) PendingReason {
	r, s := p.capacityAfterPlan(), &g.shape
	if s.share != 0 {
		return p.explainGPUShareShortage(job, role, g)
	}
	free, need := r.countFreeDevices(s), int64(g.count)*int64(s.gpus)
	if free < need {
		available := "none are free"
		if free > 0 {
			available = "only " + humanize.CountIsFree(free)
		}
		return PendingReason{Cause: CauseCapacity,
			Text:   fmt.Sprintf("needs %s, but %s%s", humanize.GPUCount(need, role.Task.describeDeviceType()), available, p.topHolders(job, s, filterDevices)),
			Remedy: fmt.Sprintf("wait until %s released, or raise the job's priority to move ahead of other pending jobs", humanize.GPUCountWithVerb(need-free, role.Task.describeDeviceType()))}
	}
	fits := r.countFitsByResource(s, filterDevices)
	switch {
	case fits == 0:
		return PendingReason{Cause: CauseFragmented, Text: fmt.Sprintf("%s free in total, but no single node has %d free", humanize.GPUCountWithVerb(free, role.Task.describeDeviceType()), s.gpus),
			Remedy: "wait for tasks on one node to finish, or request more tasks with fewer GPUs each"}
	case fits < int64(g.count):
		return PendingReason{Cause: CauseFragmented, Text: fmt.Sprintf("%s free in total, but only %d of %d tasks can get %d GPUs on a single node", humanize.GPUCountWithVerb(free, role.Task.describeDeviceType()), fits, g.count, s.gpus),
			Remedy: "wait for tasks on more nodes to finish, or request more tasks with fewer GPUs each"}
	}
	return PendingReason{}
}

func (p *Plan) explainGPUShareShortage(job *Job, role *Role, g *taskGroup) PendingReason {
	r, s := p.capacityAfterPlan(), &g.shape
	fits := r.countFitsByResource(s, filterDevices)
	if fits >= int64(g.count) {
		return PendingReason{}
	}
	perTask := describeDeviceRequest(role)
	if s.gpuMemory > 0 {
		perTask += " with " + humanize.Bytes(s.gpuMemory)
	}
	text := fmt.Sprintf("needs %s, but no GPU has that much free", perTask)
	if g.count > 1 {
		text = fmt.Sprintf("needs %d tasks with %s each, but the GPUs have free capacity for only %d", g.count, perTask, fits)
	}
	return PendingReason{Cause: CauseCapacity, Text: text + p.topHolders(job, s, filterDevices),
		Remedy: "wait for GPU shares to be released, or raise the job's priority to move ahead of other pending jobs"}
}

// explainResourceShortage explains a task without GPUs that lacks CPU, memory, ports or disk.
func (p *Plan) explainResourceShortage(job *Job, filter int, g *taskGroup) PendingReason {
	q, s := scalarResources[filter], &g.shape
	highest, total := p.capacityAfterPlan().maxAndTotalFree(q)
	need := int64(g.count) * q.requested(s)
	if total < need {
		return PendingReason{Cause: CauseCapacity, Text: fmt.Sprintf("needs %s, but only %s free%s", q.format(need), humanize.AppendIsOrAre(q.format(total)), p.topHolders(job, s, filter)),
			Remedy: p.capacityAfterPlan().prependDiskCleanupHint(filter, "wait for other jobs to release resources, or raise the job's priority to move ahead of other pending jobs")}
	}
	return PendingReason{Cause: CauseFragmented, Text: fmt.Sprintf("%s free in total, but fragmented: each task needs %s, and the most free on one node is %s", humanize.AppendIsOrAre(q.format(total)), q.format(q.requested(s)), q.format(highest)),
		Remedy: p.capacityAfterPlan().prependDiskCleanupHint(filter, "wait for tasks on one node to finish, or request smaller tasks")}
}

// prependDiskCleanupHint returns remedy. For a disk shortage, it first adds a hint that names the
// nodes on which files that belong to no task use disk space.
func (fc *freeCapacity) prependDiskCleanupHint(filter int, remedy string) string {
	var nodes []string
	for i := range fc.specs {
		if taken := fc.specs[i].DiskTaken; taken > 0 && filter == filterDisk && fc.nodes[i].usable {
			nodes = append(nodes, fc.specs[i].Name+" ("+humanize.Bytes(taken)+")")
		}
	}
	if len(nodes) == 0 {
		return remedy
	}
	return "free disk space by deleting files that belong to no task on " + humanize.TruncatedList(nodes, maxNamesShown) + ", or " + remedy
}
