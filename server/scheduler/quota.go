package scheduler

import (
	"math"
	"slices"
	"strings"

	"llmos/proto/taskconventions"
	"llmos/server/scheduler/fairshare"
)

// buildQueueTree builds the queue tree and charges the live attempts, including attempts that are
// being stopped. It returns nil if there are no queues.
func (sp *schedulingPass) buildQueueTree() *fairshare.QueueTree {
	if len(sp.snapshot.Queues) == 0 {
		return nil
	}
	tree := fairshare.NewQueueTree(sp.snapshot.Queues, sp.snapshot.Past, sp.current.free.totalCapacity())
	sp.usage.update(sp.snapshot.Running)
	sp.usage.chargeToTree(tree)
	return tree
}

// minDemand returns the job's demand at its minimum size.
func minDemand(j *Job) fairshare.Demand { return j.Demand(minRoleCounts(j)) }

// quotaDependsOnPlacement reports whether a job's quota charge can depend on the placement. That is
// the case if a quota is per model, if a job's GPU share depends on the device's memory size, if a
// job's GPU memory may count as host memory, or if a job may take or block other devices of a node.
func (sp *schedulingPass) quotaDependsOnPlacement() bool {
	bounded := false
	for i := range sp.snapshot.Queues {
		bounded = bounded || sp.snapshot.Queues[i].MaxUserShare > 0
		for _, l := range sp.snapshot.Queues[i].Limits {
			if strings.HasPrefix(l.Resource, "gpu:") {
				return true
			}
			bounded = bounded || l.Resource == "gpu"
		}
	}
	if len(sp.snapshot.Queues) == 0 {
		return false
	}
	host := sp.current.free.smallestGPUHost()
	unified := slices.ContainsFunc(sp.current.free.nodes, func(n nodeCapacity) bool { return n.unifiedMemory })
	for i := range sp.snapshot.Pending { // iterate by index, because Job is large
		for k := range sp.snapshot.Pending[i].Roles {
			if t := &sp.snapshot.Pending[i].Roles[k].Task; t.WholeNode || (unified || bounded && t.Share > 0) && t.GPUMemory > 0 || taskconventions.MayBlockGPUs(host, t.CPU, t.Memory) {
				return true
			}
		}
	}
	return false
}

// smallestGPUHost returns the minimum CPU and the minimum memory over all nodes that have devices.
func (fc *freeCapacity) smallestGPUHost() taskconventions.NodeCapacity {
	lowest := taskconventions.NodeCapacity{CPU: math.MaxInt64, Memory: math.MaxInt64}
	for i := range fc.specs {
		if n := &fc.specs[i]; len(n.Devices) > 0 {
			lowest.CPU, lowest.Memory = min(lowest.CPU, n.CPU), min(lowest.Memory, n.Memory)
		}
	}
	return lowest
}

// blockedDevices returns the other devices of a node that a task makes unusable by leaving too
// little CPU or memory.
func (fc *freeCapacity) blockedDevices(entry *undoEntry) (g DeviceGrant) {
	spec := &fc.specs[entry.node]
	host := taskconventions.NodeCapacity{CPU: spec.CPU, Memory: spec.Memory}
	if !taskconventions.MayBlockGPUs(host, entry.cpu, entry.memory) {
		return g
	}
	for i := range spec.Devices {
		if spec.Devices[i].Available {
			host.GPUs++
			g.Model = spec.Devices[i].Model
		}
	}
	g.Share = int32(taskconventions.BlockedGPUMilli(host, entry.cpu, entry.memory, int(entry.endGrant-entry.firstGrant)))
	return g
}

// demandSince returns the resources allocated since the undo log had length undoMark, including
// blocked devices and per-model shares.
func (fc *freeCapacity) demandSince(undoMark int) fairshare.Demand {
	var d fairshare.Demand
	for _, entry := range fc.undoLog[undoMark:] {
		d.CPU += entry.cpu
		d.Memory += entry.memory
		spec, first := &fc.specs[entry.node], fc.nodes[entry.node].firstDevice
		blocked := fc.blockedDevices(&entry)
		addGrantToDemand(&d, &blocked)
		for _, g := range fc.grants[entry.firstGrant:entry.endGrant] {
			d.Share += int64(g.share)
			d.Models = addModelShare(d.Models, spec.Devices[g.device-first].Model, int64(g.share))
		}
	}
	return d
}
