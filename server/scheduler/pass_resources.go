package scheduler

import "slices"

// passResources holds the inputs and capacity models of one scheduling pass.
type passResources struct {
	policy    Policy
	jobs      []Job // sorted by sortPendingJobs
	cpuPerGPU float64
	current   *gangPlacer              // places on the currently free capacity
	drained   *gangPlacer              // see drainedClusterPlacer; nil until first use
	ports     map[int32][]assignedPort // ports assigned in this pass, by node
	usage     *usageCache              // allocations of live attempts
}

// newPassResources prepares a pass over s. r must hold the free capacity of s.
func newPassResources(s Snapshot, policy Policy, jobs []Job, r *freeCapacity, u *usageCache) *passResources {
	p := &passResources{usage: u, policy: policy, jobs: jobs, cpuPerGPU: r.cpuPerGPU, ports: map[int32][]assignedPort{}, current: newGangPlacer(r)}
	p.current.running = s.Running
	return p
}

// buildTaskPlacements converts the undo log entries of a gang to task placements, assigns ports and
// records the gang as placed.
func (p *passResources) buildTaskPlacements(job *Job, entries []int) []TaskPlacement {
	r := p.current.free
	p.current.recordPlacedGang(job, entries)
	tasks := make([]TaskPlacement, len(entries))
	for rank, at := range entries {
		entry := &r.undoLog[at]
		spec := &r.specs[entry.node]
		tasks[rank].NodeID = spec.ID
		first := r.nodes[entry.node].firstDevice
		if entry.endGrant > entry.firstGrant {
			tasks[rank].Devices = make([]DeviceGrant, 0, entry.endGrant-entry.firstGrant)
		}
		for _, g := range r.grants[entry.firstGrant:entry.endGrant] {
			tasks[rank].Devices = append(tasks[rank].Devices,
				DeviceGrant{DeviceID: spec.Devices[g.device-first].ID, Share: g.share, Memory: g.memory, Model: spec.Devices[g.device-first].Model})
		}
		if entry.ports > 0 {
			tasks[rank].Ports = p.choosePorts(job, entry, rank == 0 && job.Rendezvous && len(entries) > 1)
		}
	}
	return tasks
}

// choosePorts assigns entry.ports free port numbers on the entry's node. If rendezvous is true, the
// first one is the attempt's rendezvous port.
func (p *passResources) choosePorts(job *Job, entry *undoEntry, rendezvous bool) []int32 {
	spec, before := &p.current.free.specs[entry.node], p.ports[entry.node]
	given := pickFreePorts(spec, entry.ports, rendezvous, portSeed(job.ID, spec.ID, job.Attempt), slices.Grow(before, int(entry.ports)))
	p.ports[entry.node] = given
	chosen := make([]int32, 0, entry.ports)
	for _, g := range given[len(before):] {
		chosen = append(chosen, g.port)
	}
	return chosen
}
