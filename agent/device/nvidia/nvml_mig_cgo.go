//go:build cgo && linux

package nvidia

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
)

// maxMIGDevices is the maximum number of MIG slices queried per GPU. Current GPUs have at most 7.
const maxMIGDevices = 32

const reasonNoMIGDevices = "MIG is enabled, but the GPU has no MIG slices; create slices with nvidia-smi mig -cgi PROFILE -C, or disable MIG with nvidia-smi -mig 0"

// inMIGMode reports whether MIG is currently enabled. It returns false if the query fails.
func inMIGMode(handle nvml.Device) bool {
	mode, ret := safeCallValue(func() (int, nvml.Return) {
		now, _, ret := handle.GetMigMode()
		return now, ret
	})
	return ret == nvml.SUCCESS && mode == nvml.DEVICE_MIG_ENABLE
}

// migHandles returns the handles of a GPU's MIG slices. An unused index is not an error, because
// slices can be created and deleted in any order.
func migHandles(handle nvml.Device) ([]nvml.Device, error) {
	count, ret := safeCallValue(handle.GetMaxMigDeviceCount)
	if ret != nvml.SUCCESS {
		return nil, fmt.Errorf("cannot count the MIG slices: %s", nvmlErrorText(ret))
	}
	var out []nvml.Device
	for i := range min(count, maxMIGDevices) {
		slice, ret := safeCallValue(func() (nvml.Device, nvml.Return) { return handle.GetMigDeviceHandleByIndex(i) })
		switch ret {
		case nvml.SUCCESS:
			out = append(out, slice)
		case nvml.ERROR_NOT_FOUND, nvml.ERROR_INVALID_ARGUMENT:
		default:
			return nil, fmt.Errorf("MIG slice %d: %s", i, nvmlErrorText(ret))
		}
	}
	return out, nil
}

// describeMIGDevices returns the slices of a GPU in MIG mode. If there are no slices, it returns
// the GPU itself marked failed, so that operators can see that the GPU needs configuring.
func describeMIGDevices(handle nvml.Device, gpu childDevice) ([]childDevice, error) {
	handles, err := migHandles(handle)
	if err != nil {
		return nil, fmt.Errorf("device %d: %w", gpu.Index, err)
	}
	if len(handles) == 0 {
		gpu.Failed = cmp.Or(gpu.Failed, reasonNoMIGDevices)
		return []childDevice{gpu}, nil
	}
	out := make([]childDevice, 0, len(handles))
	for i, h := range handles {
		uuid, ret := safeCallValue(h.GetUUID)
		if ret != nvml.SUCCESS {
			return nil, fmt.Errorf("cannot read the UUID of MIG slice %d of device %d: %s", i, gpu.Index, nvmlErrorText(ret))
		}
		memory, ret := safeCallValue(h.GetMemoryInfo)
		if ret != nvml.SUCCESS {
			return nil, fmt.Errorf("cannot read the memory size of MIG slice %d of device %d: %s", i, gpu.Index, nvmlErrorText(ret))
		}
		name, ret := safeCallValue(h.GetName)
		if ret != nvml.SUCCESS {
			return nil, fmt.Errorf("cannot read the name of MIG slice %d of device %d: %s", i, gpu.Index, nvmlErrorText(ret))
		}
		slice := gpu
		slice.UUID, slice.Parent, slice.ParentMemoryBytes, slice.MemoryBytes = uuid, gpu.UUID, gpu.MemoryBytes, int64(memory.Total)
		gi, giRet := safeCallValue(h.GetGpuInstanceId)
		if ci, ciRet := safeCallValue(h.GetComputeInstanceId); giRet == nvml.SUCCESS && ciRet == nvml.SUCCESS {
			slice.Instance = fmt.Sprintf("gi%d/ci%d", gi, ci)
		}
		if slice.Profile = parseMIGProfile(name); slice.Profile == "" && slice.Failed == "" {
			slice.Failed = fmt.Sprintf("cannot determine the MIG profile from the NVML device name %.60q", name)
		}
		out = append(out, slice)
	}
	return out, nil
}

// parseMIGProfile returns the profile in a MIG device name such as "NVIDIA A100-SXM4-40GB MIG
// 1g.5gb", or "" if the name has no profile.
func parseMIGProfile(name string) string {
	_, profile, found := strings.Cut(name, " MIG ")
	if !found {
		return ""
	}
	return strings.ToLower(strings.TrimSpace(profile))
}
