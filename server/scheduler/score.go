package scheduler

// The weights of the terms of the placement score, which apply only if the snapshot has no prices. A
// task goes to the node with the lowest weighted sum. The goals, most important first, are to save
// large devices, keep whole devices unsplit, keep GPU nodes for GPU tasks, avoid stranded devices,
// fill nearly full nodes, and fit CPU and memory tightly.
const (
	oversizedDeviceWeight = 64   // per rank of the device's memory size among the cluster's sizes
	splitDeviceWeight     = 32   // per completely free device that a fractional share would split
	gpuNodeWeight         = 8    // per free device on the node, for a task without GPUs
	strandedGPUWeight     = 4    // per device that would become unusable for lack of CPU
	leftoverGPUWeight     = 1    // per device that remains free on the node after a GPU task
	leftoverHostWeight    = 0.25 // for the fraction of the node's CPU and memory that remains free
)

// scoreNode returns the score for placing one task of shape s on a node where the task fits. Lower
// is better. The score depends only on the node's own state.
func (fc *freeCapacity) scoreNode(node int, s *taskShape) float64 {
	if s.wholeNode {
		return fc.scoreWholeNode(node)
	}
	if fc.pricing.prices != nil {
		return fc.scoreByPrices(node, s)
	}
	if fc.ignoresWeights {
		return 0
	}
	sum := oversizedDeviceWeight * oversizedDevicePenalty(fc, node, s)
	sum += splitDeviceWeight * splitDevicePenalty(fc, node, s)
	sum += gpuNodeWeight * gpuNodePenalty(fc, node, s)
	sum += strandedGPUWeight * strandedGPUPenalty(fc, node, s)
	sum += leftoverGPUWeight * leftoverGPUPenalty(fc, node, s)
	sum += leftoverHostWeight * leftoverHostPenalty(fc, node, s)
	return sum
}

// oversizedDevicePenalty returns the memory size rank of the device that the task would get, so
// that smaller devices are preferred.
func oversizedDevicePenalty(r *freeCapacity, node int, s *taskShape) float64 {
	if s.gpus == 0 || len(r.kinds) < 2 {
		return 0
	}
	at := r.likelyDevice(node, s)
	if at < 0 {
		return 0
	}
	return float64(r.nodeDevices(node)[at].memoryRank)
}

func splitDevicePenalty(r *freeCapacity, node int, s *taskShape) float64 {
	if s.share == 0 {
		return 0
	}
	if at := r.likelyDevice(node, s); at >= 0 && r.nodeDevices(node)[at].isFullyFree() {
		return float64(s.gpus)
	}
	return 0
}

// likelyDevice returns the index on the node of a device of the kind that a task of shape s would
// get, or -1.
func (fc *freeCapacity) likelyDevice(node int, s *taskShape) int {
	devices := fc.nodeDevices(node)
	if s.share != 0 {
		return fullestFittingDevice(devices, s, func(int) bool { return false })
	}
	if fc.nodes[node].uniform {
		return 0
	}
	return bestDeviceKind(devices, s)
}

// gpuNodePenalty steers tasks without GPUs away from nodes that have devices, especially free
// devices.
func gpuNodePenalty(r *freeCapacity, node int, s *taskShape) float64 {
	n := &r.nodes[node]
	if s.gpus != 0 || n.firstDevice == n.endDevice {
		return 0
	}
	return 0.5 + float64(n.freeShare)/wholeDeviceShare
}

// strandedGPUPenalty returns the increase in idle devices that the node's free CPU cannot serve at
// the ratio r.cpuPerGPU.
func strandedGPUPenalty(r *freeCapacity, node int, s *taskShape) float64 {
	n := &r.nodes[node]
	if n.firstDevice == n.endDevice || r.cpuPerGPU <= 0 {
		return 0
	}
	before := r.strandedGPUs(n.freeShare, n.cpu)
	return max(0, r.strandedGPUs(n.freeShare-s.totalDeviceShare(), n.cpu-s.cpu)-before)
}

func (fc *freeCapacity) strandedGPUs(share, cpu int64) float64 {
	return max(0, float64(share)/wholeDeviceShare-float64(cpu)/fc.cpuPerGPU)
}

func (s *taskShape) totalDeviceShare() int64 {
	if s.share != 0 {
		return int64(s.gpus) * int64(s.share)
	}
	return int64(s.gpus) * wholeDeviceShare
}

func leftoverGPUPenalty(r *freeCapacity, node int, s *taskShape) float64 {
	if s.gpus == 0 {
		return 0
	}
	return float64(r.nodes[node].freeShare-s.totalDeviceShare()) / wholeDeviceShare
}

func leftoverHostPenalty(r *freeCapacity, node int, s *taskShape) float64 {
	n, spec := &r.nodes[node], &r.specs[node]
	return (freeFraction(n.cpu-s.cpu, spec.CPU) + freeFraction(n.memory-s.memory, spec.Memory)) / 2
}

func freeFraction(free, capacity int64) float64 {
	if capacity <= 0 {
		return 0
	}
	return float64(free) / float64(capacity)
}

// requestedCPUPerGPU returns the mean millicores per device that the GPU tasks of jobs request, or
// 0 if there are no GPU tasks. strandedGPUPenalty uses this ratio.
func requestedCPUPerGPU(jobs []Job) float64 {
	var cpu, share int64
	for i := range jobs {
		for _, role := range jobs[i].Roles {
			if role.Task.GPUs > 0 {
				perTask := int64(role.Task.GPUs) * wholeDeviceShare
				if role.Task.Share > 0 {
					perTask = int64(role.Task.GPUs) * int64(role.Task.Share)
				}
				cpu += int64(role.Count) * role.Task.CPU
				share += int64(role.Count) * perTask
			}
		}
	}
	if share == 0 {
		return 0
	}
	return float64(cpu) * wholeDeviceShare / float64(share)
}
