//go:build cgo && linux

package nvidia

import (
	"fmt"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"llmos/agent/device"
)

// fillUsage adds the processes and metrics of all devices to the response. It skips unresponsive
// GPUs, whose usage is unknown.
func (s *nvmlServer) fillUsage(a *childResponse, count int) {
	for i := range count {
		handle, ret := safeCallValue(func() (nvml.Device, nvml.Return) { return s.lib.DeviceGetHandleByIndex(i) })
		if ret != nvml.SUCCESS {
			continue
		}
		devices, migMode := []nvml.Device{handle}, inMIGMode(handle)
		if migMode {
			devices, _ = migHandles(handle)
		}
		for _, d := range devices {
			uuid, ret := safeCallValue(d.GetUUID)
			if ret != nvml.SUCCESS {
				continue
			}
			a.Processes = append(a.Processes, s.listProcesses(d, uuid)...)
			if len(a.Metrics) < device.MaxDevices {
				a.Metrics = append(a.Metrics, s.readMetrics(d, handle, uuid, migMode))
			}
		}
	}
	a.Processes = a.Processes[:min(len(a.Processes), device.MaxProcessUsages)]
}

// listProcesses returns the processes that use a device. A process can appear in NVML's compute,
// graphics and MPS lists with the same memory, so it is counted once with the largest value.
func (s *nvmlServer) listProcesses(d nvml.Device, uuid string) []childProcessUsage {
	var out []childProcessUsage
	at := map[uint32]int{}
	lists := []func() ([]nvml.ProcessInfo, nvml.Return){d.GetComputeRunningProcesses, d.GetGraphicsRunningProcesses}
	if hasSymbol(s.lib, "nvmlDeviceGetMPSComputeRunningProcesses") {
		lists = append(lists, d.GetMPSComputeRunningProcesses)
	}
	for _, list := range lists {
		found, ret := safeCallValue(list)
		if ret != nvml.SUCCESS {
			continue
		}
		for _, p := range found {
			bytes := int64(p.UsedGpuMemory)
			// NVML_VALUE_NOT_AVAILABLE has every bit set, so it is negative here.
			if p.Pid == 0 || bytes < 0 {
				continue
			}
			if i, seen := at[p.Pid]; seen {
				out[i].Bytes = max(out[i].Bytes, bytes)
				continue
			}
			at[p.Pid] = len(out)
			out = append(out, childProcessUsage{UUID: uuid, PID: p.Pid, Bytes: bytes})
		}
	}
	return out
}

// maxIslandGPUs limits the number of GPUs whose NVLink connectivity is queried pairwise. Current
// hosts have up to 16.
const maxIslandGPUs = 32

// unpartitionedGPU is a GPU that is not in MIG mode.
type unpartitionedGPU struct {
	uuid   string
	handle nvml.Device
}

// nvlinkIslands groups GPUs that are connected by NVLink, directly or through switches. It returns
// island names by UUID. An island is named after the position of its first GPU. A GPU has no entry
// if it is unconnected, its status is unknown, or it is beyond maxIslandGPUs. The links never
// change, so a complete result is cached per set of GPUs.
func (s *nvmlServer) nvlinkIslands(gpus []unpartitionedGPU) map[string]string {
	gpus = gpus[:min(len(gpus), maxIslandGPUs)]
	ids := make([]string, len(gpus))
	for i, g := range gpus {
		ids[i] = g.uuid
	}
	key := strings.Join(ids, " ")
	if s.islands != nil && s.islandsKey == key {
		return s.islands
	}
	first := make([]int, len(gpus)) // for each GPU, the lowest position in its island
	for i := range first {
		first[i] = i
	}
	size, complete := make([]int, len(gpus)), true
	for i := range gpus {
		for j := i + 1; j < len(gpus); j++ {
			status, ret := safeCallValue(func() (nvml.GpuP2PStatus, nvml.Return) {
				return gpus[i].handle.GetP2PStatus(gpus[j].handle, nvml.P2P_CAPS_INDEX_NVLINK)
			})
			complete = complete && ret == nvml.SUCCESS
			if ret == nvml.SUCCESS && status == nvml.P2P_STATUS_OK && first[i] != first[j] {
				from, to := max(first[i], first[j]), min(first[i], first[j])
				for k := range first {
					if first[k] == from {
						first[k] = to
					}
				}
			}
		}
	}
	for _, f := range first {
		size[f]++
	}
	islands := map[string]string{}
	for i, f := range first {
		if size[f] > 1 {
			islands[ids[i]] = fmt.Sprintf("nvlink%d", f)
		}
	}
	if complete {
		s.islands, s.islandsKey = islands, key
	}
	return islands
}
