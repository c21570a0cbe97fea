// Package nodes simulates the leader's node table for scheduler benchmarks. It tracks the resources
// that jobs allocate and release, and produces the node snapshots for scheduling passes. It makes
// no scheduling decisions.
package nodes

import (
	"fmt"
	"slices"

	"llmos/server/scheduler"
)

// All nodes have the same machine type and are grouped into racks and zones.
const (
	GPUs   = 8       // per node
	CPU    = 128_000 // millicores per node
	Memory = 2 << 40 // bytes per node

	nodesPerRack   = 32
	nodesPerZone   = 2048
	gpuMemory      = 80 << 30
	initialVersion = 1
)

// Nodes is the node table of a simulated cluster.
type Nodes struct {
	All       []scheduler.Node    // current state
	buffers   [2][]scheduler.Node // alternating snapshots, so that the last one returned is not modified
	snapshots int
	version   uint64
	dirty     map[int]bool // nodes changed since the last snapshot
	prevDirty map[int]bool
	indexByID map[string]int
}

// New returns a cluster of count idle nodes.
func New(count int) *Nodes {
	c := &Nodes{dirty: map[int]bool{}, prevDirty: map[int]bool{}, indexByID: map[string]int{}, version: initialVersion}
	for i := range count {
		c.All = append(c.All, newNode(i))
		c.indexByID[c.All[i].ID] = i
	}
	c.buffers = [2][]scheduler.Node{slices.Clone(c.All), slices.Clone(c.All)}
	return c
}

func newNode(i int) scheduler.Node {
	n := scheduler.Node{ID: ID(i), CPU: CPU, CPUFree: CPU, Memory: Memory, MemFree: Memory,
		PortMin: 20000, PortMax: 29999, Version: initialVersion,
		Labels: map[string]string{"rack": fmt.Sprintf("r%03d", i/nodesPerRack), "zone": fmt.Sprintf("z%d", i/nodesPerZone)}}
	for d := range GPUs {
		n.Devices = append(n.Devices, scheduler.Device{ID: fmt.Sprintf("%s.%d", n.ID, d), Model: "H100-80GB", Memory: gpuMemory, MemFree: gpuMemory,
			ShareFree: 1000, Available: true, NUMA: int32(d / 4), Island: "nvlink-0"})
	}
	return n
}

// ID returns the ID of the node at the given index in All.
func ID(at int) string { return fmt.Sprintf("node-%05d", at) }

// At returns the index in All of the node with the given ID.
func (nd *Nodes) At(id string) int { return nd.indexByID[id] }

// Take allocates the resources of the placed tasks, which all have the same request.
func (nd *Nodes) Take(of *scheduler.TaskRequest, tasks []scheduler.TaskPlacement) {
	nd.adjust(of, tasks, 1)
}

// Release frees the resources that Take allocated.
func (nd *Nodes) Release(of *scheduler.TaskRequest, tasks []scheduler.TaskPlacement) {
	nd.adjust(of, tasks, -1)
}

// adjust allocates (sign 1) or frees (sign -1) the resources of tasks.
func (nd *Nodes) adjust(of *scheduler.TaskRequest, tasks []scheduler.TaskPlacement, sign int64) {
	for i := range tasks {
		at := nd.indexByID[tasks[i].NodeID]
		n := &nd.All[at]
		n.CPUFree -= sign * of.CPU
		n.MemFree -= sign * of.Memory
		if !nd.dirty[at] {
			n.Devices = slices.Clone(n.Devices)
			nd.dirty[at] = true
			nd.version++
			n.Version = nd.version
		}
		for _, g := range tasks[i].Devices {
			for d := range n.Devices {
				if n.Devices[d].ID == g.DeviceID {
					n.Devices[d].ShareFree -= int32(sign) * g.Share
					n.Devices[d].MemFree -= sign * g.Memory
				}
			}
		}
		ports := slices.Clone(n.Ports)
		for _, p := range tasks[i].Ports {
			if place, found := slices.BinarySearch(ports, p); sign > 0 {
				ports = slices.Insert(ports, place, p)
			} else if found {
				ports = slices.Delete(ports, place, place+1)
			}
		}
		n.Ports = ports
	}
}

// Snapshot returns the current nodes. It alternates between two buffers, so the previous snapshot
// remains unchanged.
func (nd *Nodes) Snapshot() []scheduler.Node {
	nd.snapshots++
	b := nd.buffers[nd.snapshots%2]
	for at := range nd.prevDirty {
		b[at] = nd.All[at]
	}
	for at := range nd.dirty {
		b[at] = nd.All[at]
	}
	nd.prevDirty, nd.dirty = nd.dirty, nd.prevDirty
	clear(nd.dirty)
	return b
}

// Slots converts the placements of tasks with the same request into the slots that describe a
// running attempt to the scheduler.
func Slots(of *scheduler.TaskRequest, tasks []scheduler.TaskPlacement) []scheduler.Slot {
	slots := make([]scheduler.Slot, len(tasks))
	for i := range tasks {
		slots[i] = scheduler.Slot{NodeID: tasks[i].NodeID, CPU: of.CPU, Memory: of.Memory, Ports: int32(len(tasks[i].Ports)), Devices: tasks[i].Devices}
	}
	return slots
}
