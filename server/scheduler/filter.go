package scheduler

import (
	"slices"

	"llmos/proto/taskconventions"
)

// maxTasksPerNode caps the number of tasks of one shape that are counted as fitting on a node. The
// cap matters only for tasks that request almost nothing.
const maxTasksPerNode = 1 << 20

const (
	anyModel      = int16(-1) // any model is acceptable
	noModel       = int16(-2) // no device in the snapshot has the requested model
	severalModels = int16(-3) // some models are acceptable; see taskShape.kinds
)

// taskShape is a comparable form of a TaskRequest, with interned device models. Tasks with equal
// shapes share a shapeIndex.
type taskShape struct {
	cpu, memory, gpuMemory int64
	disk                   int64
	kinds                  deviceKindSet // acceptable device kinds
	gpus, share, ports     int32
	model                  int16
	numa                   bool // all devices must be on one NUMA node
	image                  bool // the task needs a container runtime
	wholeNode              bool // see whole_node.go
	fillsDevices           bool // see separate_devices.go
}

// deviceKindSet is a set of indexes in freeCapacity.kinds.
type deviceKindSet [maxDeviceKinds / 64]uint64

func (k *deviceKindSet) set(kind int16)      { k[kind>>6] |= 1 << (kind & 63) }
func (k *deviceKindSet) has(kind int16) bool { return kind >= 0 && k[kind>>6]&(1<<(kind&63)) != 0 }

func (k *deviceKindSet) isSubsetOf(other *deviceKindSet) bool {
	for i := range k {
		if k[i]&^other[i] != 0 {
			return false
		}
	}
	return true
}

// requiresAtLeast reports whether s requests at least as much as t of every resource. If so, s
// cannot fit where t does not fit.
func (s *taskShape) requiresAtLeast(t *taskShape) bool {
	if t.fillsDevices && !s.fillsDevices {
		return false
	}
	if s.wholeNode != t.wholeNode || s.gpus != 0 && t.gpus != 0 && (s.share == 0) != (t.share == 0) {
		return false
	}
	return s.cpu >= t.cpu && s.memory >= t.memory && s.disk >= t.disk && (s.image || !t.image) && s.gpuMemory >= t.gpuMemory && s.gpus >= t.gpus &&
		s.share >= t.share && s.ports >= t.ports && (s.numa || !t.numa) && (t.gpus == 0 || s.kinds.isSubsetOf(&t.kinds))
}

// resourceFilter computes how many tasks of a shape fit on a node, considering only one resource.
type resourceFilter struct {
	name string // name of the resource, for messages
	fit  func(r *freeCapacity, node int, s *taskShape) int32
}

// resourceFilters are evaluated in this order. The first filter that rejects a task determines the
// pending reason (see explain.go).
var resourceFilters = []resourceFilter{
	{"GPUs", fitByDevices},
	{"CPUs", fitByCPU},
	{"memory", fitByMemory},
	{"ports", fitByPorts},
	{"disk", fitByDisk},
	{"container runtimes", fitByContainerRuntime},
}

// Indexes in resourceFilters.
const (
	filterDevices = iota
	filterCPU
	filterMemory
	filterPorts
	filterDisk
	filterContainerRuntime
)

// tasksThatFit returns how many tasks of shape s currently fit on the node, at most
// maxTasksPerNode.
func (fc *freeCapacity) tasksThatFit(node int, s *taskShape) int32 {
	if !fc.nodes[node].usable {
		return 0
	}
	lowest, requested := int32(maxTasksPerNode), resourceFilters
	if s.disk == 0 && !s.image { // common case: skip the last two filters
		requested = resourceFilters[:filterDisk]
	}
	for i := range requested {
		if lowest = min(lowest, resourceFilters[i].fit(fc, node, s)); lowest <= 0 {
			return 0
		}
	}
	return lowest
}

func countFits(have, perTask int64) int32 {
	if perTask <= 0 {
		return maxTasksPerNode
	}
	return int32(max(0, min(maxTasksPerNode, have/perTask)))
}

func fitByCPU(r *freeCapacity, node int, s *taskShape) int32 {
	return countFits(r.nodes[node].cpu, s.cpu)
}

func fitByMemory(r *freeCapacity, node int, s *taskShape) int32 {
	return countFits(r.nodes[node].memory, r.nodes[node].hostMemoryFor(s))
}

func fitByPorts(r *freeCapacity, node int, s *taskShape) int32 {
	return countFits(int64(min(r.nodes[node].ports, maxDistinctFreePorts)), int64(s.ports))
}

func fitByDisk(r *freeCapacity, node int, s *taskShape) int32 {
	return countFits(r.nodes[node].disk, s.disk)
}

func fitByContainerRuntime(r *freeCapacity, node int, s *taskShape) int32 {
	if s.image && r.specs[node].NoContainerRuntime {
		return 0
	}
	return maxTasksPerNode
}

func fitByDevices(r *freeCapacity, node int, s *taskShape) int32 {
	switch {
	case s.wholeNode:
		return r.fitOnWholeNode(node, s)
	case s.gpus == 0:
		return maxTasksPerNode
	case s.share != 0:
		return fitByDeviceShares(r, node, s)
	}
	n := &r.nodes[node]
	if n.freeDevices < s.gpus {
		return 0
	}
	if n.uniform && !s.numa {
		if d := &r.devices[n.firstDevice]; !d.matchesShape(s) {
			return 0
		}
		return min(maxTasksPerNode, n.freeDevices/s.gpus)
	}
	// All devices of a task must be of one kind, so count each kind separately.
	devices := r.nodeDevices(node)
	var total int32
	for i := range devices {
		if devices[i].matchesShape(s) && !kindAppearsEarlier(devices, i) {
			_, tasks := countFreeOfKind(devices, i, s)
			total += tasks
		}
	}
	return min(maxTasksPerNode, total)
}

// kindAppearsEarlier reports whether a device before devices[i] has the same kind.
func kindAppearsEarlier(devices []deviceCapacity, i int) bool {
	for j := range i {
		if devices[j].sameKind(&devices[i]) {
			return true
		}
	}
	return false
}

// fitByDeviceShares returns how many tasks with fractional shares fit on the node's devices. If a
// task needs several devices, each device is counted only once, so the result is a lower bound. In
// modeRegistered the result is an upper bound, as a proof of infeasibility requires.
func fitByDeviceShares(r *freeCapacity, node int, s *taskShape) int32 {
	devices := r.nodeDevices(node)
	if r.mode == modeRegistered && s.gpus > 1 {
		return sharedFitUpperBound(devices, s)
	}
	var total int32
	if s.numa {
		if countShareableOnNUMA(devices, s, bestNUMANodeForShares(devices, s)) >= s.gpus {
			return 1
		}
		return 0
	}
	for i := range devices {
		fits := devices[i].sharedTasksThatFit(s)
		if s.gpus > 1 || s.fillsDevices {
			fits = min(fits, 1)
		}
		total += fits
	}
	return min(maxTasksPerNode, total/s.gpus)
}

// sharedFitUpperBound returns how many tasks with shares of several devices would fit under an
// optimal assignment. A task uses each device at most once. By the Gale-Ryser theorem, n tasks fit
// if the devices fit n*s.gpus shares when each device is counted for at most n shares.
func sharedFitUpperBound(devices []deviceCapacity, s *taskShape) (total int32) {
	for i := range devices {
		if i > 0 && (!s.numa || slices.ContainsFunc(devices[:i], func(d deviceCapacity) bool { return d.numa == devices[i].numa })) {
			continue // counted with the first device of the node or NUMA node
		}
		for tasks, next := int32(maxTasksPerNode), int32(0); ; tasks = next {
			places := int64(0)
			for j := range devices {
				if !s.numa || devices[j].numa == devices[i].numa {
					places += int64(min(devices[j].sharedTasksThatFit(s), tasks))
				}
			}
			if next = int32(places / int64(s.gpus)); next >= tasks {
				total += tasks
				break
			}
		}
	}
	return min(maxTasksPerNode, total)
}

// matchesShape reports whether s accepts the device's kind.
func (c *deviceCapacity) matchesShape(s *taskShape) bool { return s.kinds.has(c.kind) }

func (c *deviceCapacity) sameKind(e *deviceCapacity) bool { return c.kind == e.kind }

func (c *deviceCapacity) isFullyFree() bool {
	return c.shareFree == wholeDeviceShare && c.memFree == c.memory
}

// sharedTasksThatFit returns how many shares of the fractional shape s fit on the device.
func (c *deviceCapacity) sharedTasksThatFit(s *taskShape) int32 {
	part := c.shareNeeded(s)
	if c.shareFree < part || !c.matchesShape(s) {
		return 0
	}
	return min(c.shareFree/part, countFits(c.memFree, c.memoryForShare(s)))
}

// shareNeeded returns the thousandths of the device that a task of the fractional shape s uses.
func (c *deviceCapacity) shareNeeded(s *taskShape) int32 {
	return taskconventions.EffectiveGPUShare(s.share, s.gpuMemory, c.memory)
}

// memoryForShare returns the device memory that is granted to a task of the fractional shape s.
func (c *deviceCapacity) memoryForShare(s *taskShape) int64 {
	if s.gpuMemory > 0 {
		return s.gpuMemory
	}
	return c.memory * int64(s.share) / wholeDeviceShare
}
