//go:build cgo && linux

package nvidia

import (
	"math"
	"path/filepath"
	"slices"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"llmos/agent/device"
)

const (
	reasonRemapFailed  = "the GPU could not remap a faulty memory row; replace the GPU"
	reasonRemapPending = "the GPU needs a reset to remap a faulty memory row; reboot the host, or when no task uses the GPU, run: nvidia-smi --gpu-reset"
)

// memorySize returns the size of a GPU's memory. NVML reports no size for a GPU that uses the
// host's memory, such as the GB10. The size is then the host's, and unified is true.
func (s *nvmlServer) memorySize(gpu nvml.Device) (bytes int64, unified bool, ret nvml.Return) {
	memory, ret := safeCallValue(gpu.GetMemoryInfo)
	if ret == nvml.ERROR_NOT_SUPPORTED && !inMIGMode(gpu) {
		if total, err := device.TotalMemory(filepath.Dir(s.sysfs)); err == nil {
			return total, true, nvml.SUCCESS
		}
	}
	return int64(memory.Total), false, ret
}

// usedBytes returns the device memory in use, excluding memory reserved by the driver. It returns
// device.Unknown for older drivers, which do not report the two separately.
//
// If the memory is a NUMA node, NVML counts the kernel's page cache on that node as used. The
// kernel reclaims those pages on demand, so usedBytes excludes them.
func (s *nvmlServer) usedBytes(d nvml.Device) int64 {
	if !hasSymbol(s.lib, "nvmlDeviceGetMemoryInfo_v2") {
		return device.Unknown
	}
	m, ret := safeCallValue(d.GetMemoryInfo_v2)
	if ret != nvml.SUCCESS || m.Used > math.MaxInt64 {
		return device.Unknown
	}
	if node, ok := s.memoryNode(d); ok {
		return max(0, int64(m.Used)-device.ReadMemoryOnlyNode(filepath.Dir(s.sysfs), node).PageCacheBytes)
	}
	return int64(m.Used)
}

// memoryNode returns the NUMA node that consists of the device's memory. The GH200 and the GB200
// have such a node by default.
func (s *nvmlServer) memoryNode(d nvml.Device) (node int, ok bool) {
	if !hasSymbol(s.lib, "nvmlDeviceGetNumaNodeId") {
		return 0, false
	}
	node, ret := safeCallValue(d.GetNumaNodeId)
	return node, ret == nvml.SUCCESS
}

// recordMemoryNodes adds the NUMA nodes of a GPU and of its MIG slices to s.memoryNodes.
func (s *nvmlServer) recordMemoryNodes(gpu nvml.Device) {
	var migSlices []nvml.Device
	if inMIGMode(gpu) {
		migSlices, _ = migHandles(gpu)
	}
	for _, d := range append(migSlices, gpu) {
		if node, ok := s.memoryNode(d); ok && !slices.Contains(s.memoryNodes, node) && len(s.memoryNodes) < device.MaxDevices {
			s.memoryNodes = append(s.memoryNodes, node)
		}
	}
}

// rowRemappingProblem returns why faulty memory rows make the GPU unusable, or "". The GPU stores
// a remapping failure permanently, and a pending remapping until the next reset.
func (s *nvmlServer) rowRemappingProblem(gpu nvml.Device) string {
	if !hasSymbol(s.lib, "nvmlDeviceGetRemappedRows") {
		return ""
	}
	var pending, failed bool
	ret := safeCall(func() (ret nvml.Return) { _, _, pending, failed, ret = gpu.GetRemappedRows(); return ret })
	switch {
	case ret == nvml.SUCCESS && failed:
		return reasonRemapFailed
	case ret == nvml.SUCCESS && pending:
		return reasonRemapPending
	}
	return ""
}
