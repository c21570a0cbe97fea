//go:build cgo && linux

package nvidia

import (
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"llmos/agent/device"
)

// maxNVLinks is the maximum number of NVLinks queried per GPU.
const maxNVLinks = 32

// readMetrics returns a device's current readings. NVML reports only memory per MIG slice, so a
// slice's temperature, power and ECC counts come from its parent GPU.
func (s *nvmlServer) readMetrics(d, gpu nvml.Device, uuid string, slice bool) childMetrics {
	f := childMetrics{UUID: uuid, Percent: device.Unknown, UsedBytes: s.usedBytes(d), Celsius: device.Unknown, Milliwatt: device.Unknown, ECCCorrected: device.Unknown, ECCUncorrected: device.Unknown}
	if load, ret := safeCallValue(gpu.GetUtilizationRates); ret == nvml.SUCCESS && load.Gpu <= 100 && !slice {
		f.Percent = int32(load.Gpu)
	}
	if t, ret := safeCallValue(func() (uint32, nvml.Return) { return gpu.GetTemperature(nvml.TEMPERATURE_GPU) }); ret == nvml.SUCCESS && t < 1000 {
		f.Celsius = int32(t)
	}
	if mw, ret := safeCallValue(gpu.GetPowerUsage); ret == nvml.SUCCESS {
		f.Milliwatt = int64(mw)
	}
	f.ECCCorrected, f.ECCUncorrected = eccErrorCount(gpu, nvml.MEMORY_ERROR_TYPE_CORRECTED), eccErrorCount(gpu, nvml.MEMORY_ERROR_TYPE_UNCORRECTED)
	return f
}

func eccErrorCount(d nvml.Device, kind nvml.MemoryErrorType) int64 {
	n, ret := safeCallValue(func() (uint64, nvml.Return) { return d.GetTotalEccErrors(kind, nvml.VOLATILE_ECC) })
	if ret != nvml.SUCCESS || n > math.MaxInt64 {
		return device.Unknown
	}
	return int64(n)
}

// countActiveNVLinks counts the NVLinks of a GPU that are up.
func countActiveNVLinks(d nvml.Device) (n int32) {
	for link := range maxNVLinks {
		state, ret := safeCallValue(func() (nvml.EnableState, nvml.Return) { return d.GetNvLinkState(link) })
		switch {
		case ret == nvml.SUCCESS && state == nvml.FEATURE_ENABLED:
			n++
		case ret != nvml.SUCCESS:
			return n
		}
	}
	return n
}

// pciePath returns the bridges from the PCI root to a device, such as
// pci0000:3a/0000:3a:01.0/0000:3c:00.0, or "" if sysfs does not list the device.
func pciePath(sysfs, busID string) string {
	if busID == "" || strings.ContainsAny(busID, "/\\") {
		return ""
	}
	path, err := filepath.EvalSymlinks(filepath.Join(sysfs, "bus/pci/devices", busID))
	if err != nil {
		return ""
	}
	i := strings.Index(path, string(os.PathSeparator)+"pci")
	if i < 0 || len(path)-i-1 > maxPCIePathBytes {
		return ""
	}
	return filepath.Dir(path[i+1:])
}
