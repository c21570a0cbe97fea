package scheduler

// ScoreWeights holds the weights of the terms of the placement score. A task goes to the node with
// the lowest weighted sum. The weights apply only if the snapshot has no prices.
type ScoreWeights struct {
	Scarce   float64 // per rank of the device's memory size among the cluster's sizes
	Broken   float64 // per completely free device that a fractional share would split
	Guard    float64 // per free device on the node, for a task without GPUs
	Stranded float64 // per device that would become unusable for lack of CPU
	Open     float64 // per device that remains free on the node after a GPU task
	Left     float64 // for the fraction of the node's CPU and memory that remains free
}

// defaultWeights returns weights for these goals, most important first: save large devices, keep
// whole devices unsplit, keep GPU nodes for GPU tasks, avoid stranded devices, fill nearly full
// nodes, and fit CPU and memory tightly.
func defaultWeights() ScoreWeights {
	return ScoreWeights{Scarce: 64, Broken: 32, Guard: 8, Stranded: 4, Open: 1, Left: 0.25}
}

// scoreTerm is one term of the placement score. value is called only for a node on which the task
// fits, and returns a non-negative amount in the unit documented in ScoreWeights.
type scoreTerm struct {
	name   string
	weight func(*ScoreWeights) float64
	value  func(r *freeCapacity, node int, s *taskShape) float64
}

// scoreTerms are always summed in this order, so that rounding is deterministic.
var scoreTerms = []scoreTerm{
	{"scarce", func(w *ScoreWeights) float64 { return w.Scarce }, oversizedDevicePenalty},
	{"broken", func(w *ScoreWeights) float64 { return w.Broken }, splitDevicePenalty},
	{"guard", func(w *ScoreWeights) float64 { return w.Guard }, gpuNodePenalty},
	{"stranded", func(w *ScoreWeights) float64 { return w.Stranded }, strandedGPUPenalty},
	{"open", func(w *ScoreWeights) float64 { return w.Open }, leftoverGPUPenalty},
	{"left", func(w *ScoreWeights) float64 { return w.Left }, leftoverHostPenalty},
}

// scoreNode returns the score for placing one task of shape s on a node where the task fits. Lower
// is better.
func (fc *freeCapacity) scoreNode(node int, s *taskShape) float64 {
	if s.wholeNode {
		return fc.scoreWholeNode(node)
	}
	if fc.pricing.prices != nil {
		return fc.scoreByPrices(node, s)
	}
	sum := 0.0
	for i := range scoreTerms {
		if w := scoreTerms[i].weight(&fc.weights); w != 0 {
			sum += w * scoreTerms[i].value(fc, node, s)
		}
	}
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
