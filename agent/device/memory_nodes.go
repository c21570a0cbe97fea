package device

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// memoryNodeLister is a Prober whose devices can add their memory to the kernel as NUMA nodes.
type memoryNodeLister interface {
	Prober
	// MemoryNodes returns the distinct NUMA nodes that consist of device memory. It does not block
	// and may be called concurrently with Probe.
	MemoryNodes() []int
}

// NodeMemory describes the memory of a NUMA node.
type NodeMemory struct {
	TotalBytes     int64
	PageCacheBytes int64
}

// ReadMemoryOnlyNode reads a NUMA node from the file tree under root. The result is zero if the
// node is unknown or has CPUs, because a node with CPUs contains host memory.
func ReadMemoryOnlyNode(root string, node int) NodeMemory {
	dir := filepath.Join(root, "sys/devices/system/node", fmt.Sprint("node", node))
	if cpus, err := os.ReadFile(filepath.Join(dir, "cpulist")); err != nil || strings.TrimSpace(string(cpus)) != "" {
		return NodeMemory{}
	}
	read := func(name string) int64 {
		value := readKeyedField(filepath.Join(dir, "meminfo"), fmt.Sprintf("Node %d %s", node, name), ":")
		kib, err := strconv.ParseUint(strings.TrimSuffix(value, " kB"), 10, 48)
		if err != nil {
			return 0
		}
		return int64(kib) << 10
	}
	return NodeMemory{TotalBytes: read("MemTotal"), PageCacheBytes: read("FilePages")}
}

// withoutDeviceMemory returns h without the memory of the given NUMA nodes, which the kernel
// includes in the host's total. It reads the total again, because the driver can add the nodes
// during a probe.
func (h HostInfo) withoutDeviceMemory(root string, nodes []int) HostInfo {
	if len(nodes) == 0 {
		return h
	}
	total, err := TotalMemory(root)
	for _, node := range nodes {
		total -= ReadMemoryOnlyNode(root, node).TotalBytes
	}
	if err == nil && total >= minHostMemoryBytes {
		h.MemoryBytes = min(h.MemoryBytes, total)
	}
	return h
}
