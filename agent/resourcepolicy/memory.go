package resourcepolicy

// This file computes how much memory a node reserves for itself and the default limit for a task
// that specifies none.

// A node reserves memory for the agent, a server, the shims and the system. The reserve is a base
// amount plus a fraction of the total, up to a maximum.
const (
	baseReservedMemory      = 256 << 20
	reservedMemoryDivisor   = 64
	maxReservedMemory       = 2 << 30
	smallNodeReserveDivisor = 4 // a small node reserves at most 1/4 of its memory
)

// ReservedMemory returns the memory that a node with the given total reserves for itself.
func ReservedMemory(bytes int64) int64 {
	return min(bytes/smallNodeReserveDivisor, baseReservedMemory+bytes/reservedMemoryDivisor, maxReservedMemory)
}

// MemoryLimit returns a task's own memory limit, or 0 if the default limit applies. On a node with
// unified memory, the allocation includes the requested GPU memory. GPU memory alone sets no limit.
func MemoryLimit(allocated, requested, requestedGPUMemory int64) int64 {
	if requested == 0 && requestedGPUMemory > 0 {
		return 0
	}
	return allocated
}

// minDefaultLimitDivisor guarantees a task without a limit 1/8 of the allocatable memory, because
// other tasks may use less than they requested.
const minDefaultLimitDivisor = 8

// DefaultMemoryLimit returns the memory limit for a task that specifies none, given the limits of
// the node's other tasks.
func DefaultMemoryLimit(allocatable int64, limits []int64) int64 {
	left := allocatable
	for _, l := range limits {
		left -= l
	}
	return max(left, allocatable/minDefaultLimitDivisor)
}
