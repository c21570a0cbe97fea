package scheduler_test

import (
	"fmt"
	"slices"

	"llmos/server/scheduler"
)

// referenceLedger is a simple reference ledger that validates placements without using any
// scheduler code.
type referenceLedger struct {
	nodes map[string]*nodeLedger
	jobs  map[string]scheduler.Job
}

type nodeLedger struct {
	node    scheduler.Node
	devices map[string]*scheduler.Device
	ports   map[int32]bool
}

func newReferenceLedger(s scheduler.Snapshot) *referenceLedger {
	b := &referenceLedger{nodes: map[string]*nodeLedger{}, jobs: map[string]scheduler.Job{}}
	for _, n := range s.Nodes {
		p := &nodeLedger{node: n, devices: map[string]*scheduler.Device{}, ports: map[int32]bool{}}
		for _, d := range n.Devices {
			p.devices[d.ID] = &d
		}
		for _, port := range n.Ports {
			p.ports[port] = true
		}
		b.nodes[n.ID] = p
	}
	for _, j := range s.Pending {
		b.jobs[j.ID] = j
	}
	return b
}

// recordPlacement records a placement, and returns an error if the placement is invalid.
func (b *referenceLedger) recordPlacement(p scheduler.Placement) error {
	job, ok := b.jobs[p.JobID]
	if !ok {
		return fmt.Errorf("the placement is for a job that is not pending")
	}
	requests := requestsByRank(job, p.Counts)
	if len(requests) != len(p.Tasks) {
		return fmt.Errorf("the placement has %d tasks, want %d", len(p.Tasks), len(requests))
	}
	for rank, task := range p.Tasks {
		want := requests[rank]
		if rank == 0 && job.Rendezvous && len(requests) > 1 { // A single task needs no rendezvous port.
			want.Ports++
		}
		n := b.nodes[task.NodeID]
		if n == nil || n.node.Status != scheduler.NodeReady || n.node.Drained {
			return fmt.Errorf("rank %d is on node %q, want a ready node that is not drained", rank, task.NodeID)
		}
		if err := n.recordTask(want, task); err != nil {
			return fmt.Errorf("rank %d on %s: %w", rank, task.NodeID, err)
		}
	}
	return nil
}

func (p *nodeLedger) recordTask(want scheduler.TaskRequest, task scheduler.TaskPlacement) error {
	p.node.CPUFree -= want.CPU
	p.node.MemFree -= want.Memory
	if p.node.CPUFree < 0 || p.node.MemFree < 0 {
		return fmt.Errorf("the task needs more CPU or memory than the node has free")
	}
	if len(task.Ports) != int(want.Ports) {
		return fmt.Errorf("the task has %d ports, want %d", len(task.Ports), want.Ports)
	}
	for _, port := range task.Ports {
		if p.ports[port] || port < p.node.PortMin || port > p.node.PortMax {
			return fmt.Errorf("the task has port %d, want a free port in the node's range", port)
		}
		p.ports[port] = true
	}
	if len(task.Devices) != int(want.GPUs) {
		return fmt.Errorf("the task has %d devices, want %d", len(task.Devices), want.GPUs)
	}
	var mine []string
	model, numa := "", int32(-2)
	for _, g := range task.Devices {
		d := p.devices[g.DeviceID]
		if d == nil || !d.Available || slices.Contains(mine, g.DeviceID) {
			return fmt.Errorf("the task has device %q, want a known, healthy device that is granted once", g.DeviceID)
		}
		mine = append(mine, g.DeviceID)
		if !deviceMatchesRequest(want, d) {
			return fmt.Errorf("the task has device %s, want a device that matches its request", d.ID)
		}
		if want.NUMA && numa != -2 && numa != d.NUMA {
			return fmt.Errorf("the task has devices on two NUMA nodes, want one NUMA node")
		}
		numa = d.NUMA
		if want.Share == 0 && model != "" && model != d.Model {
			return fmt.Errorf("the task has devices of two models, want one model")
		}
		model = d.Model
		if err := checkGrantMatchesRequest(want, g, d); err != nil {
			return err
		}
		d.ShareFree -= g.Share
		d.MemFree -= g.Memory
		if d.ShareFree < 0 || d.MemFree < 0 {
			return fmt.Errorf("the task needs a larger share or more memory than device %s has free", d.ID)
		}
	}
	return nil
}

// deviceMatchesRequest reports whether device d satisfies the request.
func deviceMatchesRequest(r scheduler.TaskRequest, d *scheduler.Device) bool {
	ofModel := r.Model == "" || d.Model == r.Model
	if r.Models != nil {
		ofModel = slices.Contains(r.Models, d.Model)
	}
	return ofModel && d.Profile == r.Profile && d.Memory >= r.GPUMemory
}

func checkGrantMatchesRequest(want scheduler.TaskRequest, g scheduler.DeviceGrant, d *scheduler.Device) error {
	share, memory := int32(1000), d.Memory
	if want.Share > 0 {
		share, memory = want.Share, want.GPUMemory
		if memory == 0 {
			memory = d.Memory * int64(share) / 1000
		}
		share = max(share, int32(memory*1000/d.Memory))
	}
	if g.Share != share || g.Memory != memory {
		return fmt.Errorf("device %s: granted share %d and memory %d, want %d and %d", d.ID, g.Share, g.Memory, share, memory)
	}
	return nil
}

// fitsTask reports whether one task with request r fits on the node.
func (p *nodeLedger) fitsTask(r scheduler.TaskRequest) bool {
	free := p.node.PortMax - p.node.PortMin + 1 - int32(len(p.ports))
	if p.node.Status != scheduler.NodeReady || p.node.CPUFree < r.CPU || p.node.MemFree < r.Memory || free < r.Ports {
		return false
	}
	if r.GPUs == 0 {
		return true
	}
	suiting := map[string]int32{}
	for _, d := range p.devices {
		if !d.Available || !deviceMatchesRequest(r, d) {
			continue
		}
		numa := ""
		if r.NUMA {
			numa = fmt.Sprint(d.NUMA)
		}
		if r.Share == 0 && d.ShareFree == 1000 && d.MemFree == d.Memory {
			suiting[fmt.Sprint(d.Model, d.Memory, numa)]++
		}
		memory := r.GPUMemory
		if memory == 0 {
			memory = d.Memory * int64(r.Share) / 1000
		}
		if r.Share > 0 && d.ShareFree >= r.Share && d.MemFree >= memory {
			suiting["shared"+numa]++
		}
	}
	for _, count := range suiting {
		if count >= r.GPUs {
			return true
		}
	}
	return false
}
