package taskconventions

import "math/bits"

// This file computes how much GPU capacity a task makes unavailable to other tasks. The ledger and
// the scheduler use the same computation.
//
// The results must never change, because package fsm depends on them. Servers of different versions
// apply the same Raft log and must reach the same state.

// wholeGPUMilli is one GPU in thousandths.
const wholeGPUMilli = 1000

// The CPU and memory that a GPU needs in order to be usable. On a small node, the need is lowered
// to a quarter of the node's capacity per GPU.
const (
	minCPUPerGPU     = 1000    // millicores
	minMemoryPerGPU  = 1 << 30 // bytes
	fairShareDivisor = 4
)

// EffectiveGPUShare returns the thousandths of a shared GPU that a task occupies: the larger of the
// requested share and the requested fraction of GPU memory.
func EffectiveGPUShare(share int32, memory, capacity int64) int32 {
	switch {
	case memory <= 0:
		return share
	case memory >= capacity:
		return wholeGPUMilli
	}
	high, low := bits.Mul64(uint64(memory), wholeGPUMilli)
	part, _ := bits.Div64(high, low, uint64(capacity))
	return max(share, int32(part))
}

// UnifiedMemory returns the host memory that a task occupies on a node whose GPUs use the host's
// memory. gpuMemory is the task's request for each GPU.
func UnifiedMemory(memory, gpuMemory int64, gpus int32) int64 { return memory + gpuMemory*int64(gpus) }

// NodeCapacity is the total capacity of a node.
type NodeCapacity struct {
	CPU    int64 // millicores
	Memory int64 // bytes
	GPUs   int   // schedulable GPUs
}

// MayBlockGPUs reports whether a task uses enough of a node's CPU or memory that it could make
// other GPUs unusable. It is a cheap precheck for BlockedGPUMilli.
func MayBlockGPUs(n NodeCapacity, cpu, memory int64) bool {
	return cpu > n.CPU/fairShareDivisor*(fairShareDivisor-1) || memory > n.Memory/fairShareDivisor*(fairShareDivisor-1)
}

// BlockedGPUMilli returns the thousandths of the node's other GPUs that a task makes unusable by
// leaving too little CPU or memory. Other tasks on the node are not considered.
func BlockedGPUMilli(n NodeCapacity, cpu, memory int64, gpus int) int64 {
	others := int64(n.GPUs - gpus)
	if others <= 0 || !MayBlockGPUs(n, cpu, memory) {
		return 0
	}
	even := int64(n.GPUs) * fairShareDivisor
	served := min(others, usableGPUs(n.CPU-cpu, min(minCPUPerGPU, n.CPU/even)), usableGPUs(n.Memory-memory, min(minMemoryPerGPU, n.Memory/even)))
	return (others - served) * wholeGPUMilli
}

// usableGPUs returns how many GPUs the free amount of a resource can support.
func usableGPUs(free, perGPU int64) int64 { return max(0, free) / max(1, perGPU) }
