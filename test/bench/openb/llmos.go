package main

import (
	"slices"
	"strconv"

	"llmos/server/scheduler"
	"llmos/server/scheduler/packing"
)

// llmosPlacer places pods with the real llmos scheduler. Each pod is a pending job with one task,
// placed by a scheduler.PassCache pass as on the leader. A scheduler.PriceLearner learns the
// workload mix from arrivals and departures.
type llmosPlacer struct {
	tr        *trace
	learner   scheduler.PriceLearner
	cache     scheduler.PassCache
	snapshots [2]nodeSnapshot // double-buffered, because the scheduler retains the previous snapshot's nodes
	turn      int
	jobs      []scheduler.Job
}

// nodeSnapshot is the cluster state in the scheduler's input format.
type nodeSnapshot struct {
	nodes   []scheduler.Node
	applied int // number of cluster.changed entries applied
}

const mib = 1 << 20

func newLlmosPlacer(tr *trace) *llmosPlacer {
	o := &llmosPlacer{tr: tr, jobs: []scheduler.Job{{ID: "pod", Roles: []scheduler.Role{{Name: "pod", Count: 1}}}}}
	for b := range o.snapshots {
		o.snapshots[b].nodes = make([]scheduler.Node, len(tr.hosts))
		for i := range tr.hosts {
			h := &tr.hosts[i]
			n := &o.snapshots[b].nodes[i]
			*n = scheduler.Node{ID: nodeID(i), Version: 1, CPU: h.cpu, CPUFree: h.cpu, Memory: h.memory * mib, MemFree: h.memory * mib}
			for d := range h.gpus {
				n.Devices = append(n.Devices, scheduler.Device{ID: strconv.Itoa(d), Model: tr.models[h.model], NUMA: -1,
					Memory: deviceMemory, MemFree: deviceMemory, ShareFree: packing.WholeDeviceShare, Available: true})
			}
		}
	}
	return o
}

// deviceMemory is the memory of every device, in bytes. The traces do not specify device memory, so
// a pod uses memory in proportion to its device share.
const deviceMemory = packing.WholeDeviceShare * mib

// nodeID returns a zero-padded ID, so that IDs sort in node order. That order breaks ties between
// placements.
func nodeID(at int) string {
	digits := strconv.Itoa(at)
	return "node-" + "000000"[min(6, len(digits)):] + digits
}

func (p *llmosPlacer) place(c *cluster, s *packing.TaskShape) (node, device int) {
	job := &p.jobs[0]
	job.Roles[0].Task = p.taskRequest(s)
	p.learner.RecordArrival(job)
	p.turn = 1 - p.turn
	b := &p.snapshots[p.turn]
	b.catchUp(c)
	plan := p.cache.Schedule(scheduler.Snapshot{Nodes: b.nodes, Pending: p.jobs, Packing: p.learner.Prices(b.nodes)},
		scheduler.Policy{MaxHolds: -1, MaxReservations: -1})
	if len(plan.Placements) == 0 {
		return -1, -1
	}
	task := &plan.Placements[0].Tasks[0]
	node, _ = slices.BinarySearchFunc(b.nodes, task.NodeID, func(n scheduler.Node, id string) int {
		switch {
		case n.ID < id:
			return -1
		case n.ID > id:
			return 1
		}
		return 0
	})
	if s.GPUs == 0 {
		return node, -1
	}
	device, _ = strconv.Atoi(task.Devices[0].DeviceID)
	return node, device
}

func (p *llmosPlacer) podDeparted(*packing.TaskShape) { p.learner.RecordDeparture(1) }

// taskRequest converts a pod's shape to a scheduler request.
func (p *llmosPlacer) taskRequest(s *packing.TaskShape) scheduler.TaskRequest {
	r := scheduler.TaskRequest{CPU: s.CPU, Memory: s.Memory * mib, GPUs: s.GPUs}
	if s.Share < packing.WholeDeviceShare {
		r.Share = s.Share
	}
	if s.Models != packing.AllModels {
		r.Models = []string{}
		for m, name := range p.tr.models {
			if s.Models.Has(m) {
				r.Models = append(r.Models, name)
			}
		}
	}
	return r
}

// catchUp copies the free resources of the nodes that have changed since the last call.
func (s *nodeSnapshot) catchUp(c *cluster) {
	for ; s.applied < len(c.changed); s.applied++ {
		at := c.changed[s.applied]
		from, to := &c.nodes[at], &s.nodes[at]
		to.Version = uint64(s.applied) + 2
		to.CPUFree, to.MemFree = from.cpu, from.memory*mib
		for d := range to.Devices {
			to.Devices[d].ShareFree, to.Devices[d].MemFree = from.free[d], int64(from.free[d])*mib
		}
	}
}
