package taskenv

import (
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// Vendor names as reported by the device probers.
const (
	vendorNVIDIA = "nvidia"
	vendorAMD    = "amd"
	vendorIntel  = "intel"
	vendorGoogle = "google"

	vendorSimulated = "scripted" // simulated devices
)

// Environment variables with which libraries select among the accessible devices.
const (
	cudaVisibleEnvVar   = "CUDA_VISIBLE_DEVICES"
	cudaOrderEnvVar     = "CUDA_DEVICE_ORDER"
	rocmVisibleEnvVar   = "ROCR_VISIBLE_DEVICES"
	hipVisibleEnvVar    = "HIP_VISIBLE_DEVICES" // indexes into ROCR_VISIBLE_DEVICES
	levelZeroMaskEnvVar = "ZE_AFFINITY_MASK"
	tpuVisibleEnvVar    = "TPU_VISIBLE_CHIPS"
	tpuChipBoundsEnvVar = "TPU_CHIPS_PER_HOST_BOUNDS"
	tpuHostBoundsEnvVar = "TPU_HOST_BOUNDS"
	tpuSkipLockEnvVar   = "ALLOW_MULTIPLE_LIBTPU_LOAD"
	cudaOrderPCIBusID   = "PCI_BUS_ID" // CUDA's default order is fastest first
)

// visibleDevices holds a task's device IDs and the variables that expose those devices.
type visibleDevices struct {
	ids       []string
	variables []envVar
}

type envVar struct{ name, value string }

// visibleDeviceEnv returns the variables that restrict each vendor's library to the task's devices.
// NVIDIA and AMD devices are listed by UUID, and Intel and Google devices by index. The shim later
// renumbers the variables that deviceVarsToRenumber selects. Simulated GPUs get their final indexes
// here.
//
// HIP also reads CUDA_VISIBLE_DEVICES (ROCm, "GPU isolation techniques"). An empty value would hide
// AMD GPUs, so the variable is omitted for a task that has only those. HIP_VISIBLE_DEVICES numbers
// the devices in ROCR_VISIBLE_DEVICES from 0. It is set because Ray exits if only
// ROCR_VISIBLE_DEVICES is set (see Ray's amd_gpu.py). A task without devices gets empty values,
// which hide all devices.
func (s Site) visibleDeviceEnv(grants []*pb.DeviceGrant) (v visibleDevices) {
	var cuda, rocm, intel, tpu []string
	nvidia := false
	for _, g := range grants {
		id := g.GetDeviceId()
		v.ids = append(v.ids, id)
		var d *pb.Device
		if s.Device != nil {
			d = s.Device(id)
		}
		index := strconv.Itoa(int(d.GetIndex()))
		switch d.GetVendor() {
		case vendorAMD:
			if !strings.HasPrefix(id, "GPU-") {
				id = index // the GPU has no UUID
			}
			rocm = append(rocm, id)
		case vendorIntel:
			intel = append(intel, index)
		case vendorGoogle:
			tpu = append(tpu, index)
		case vendorSimulated:
			if d.GetMigProfile() == "" {
				id = strconv.Itoa(len(cuda))
			}
			cuda = append(cuda, id)
		default:
			cuda, nvidia = append(cuda, id), true
		}
	}
	set := func(name string, ids []string) {
		v.variables = append(v.variables, envVar{name, strings.Join(ids, ",")})
	}
	if nvidia {
		set(cudaOrderEnvVar, []string{cudaOrderPCIBusID})
	}
	if len(cuda) > 0 || len(rocm) == 0 {
		set(cudaVisibleEnvVar, cuda)
	}
	if len(rocm) > 0 || s.HasVendor != nil && s.HasVendor(vendorAMD) {
		set(rocmVisibleEnvVar, rocm)
	}
	if len(rocm) > 0 {
		set(hipVisibleEnvVar, []string{formatIndexList(len(rocm))})
	}
	if len(intel) > 0 {
		set(levelZeroMaskEnvVar, intel)
	}
	if len(tpu) > 0 {
		set(tpuVisibleEnvVar, tpu)
	}
	if bounds := tpuChipBounds[len(tpu)]; bounds != "" && len(tpu) < s.countDevices(vendorGoogle) {
		v.variables = append(v.variables, envVar{tpuChipBoundsEnvVar, bounds}, envVar{tpuHostBoundsEnvVar, "1,1,1"})
		if bounds == tpuFourChipBounds {
			set(tpuSkipLockEnvVar, []string{"1"})
		}
	}
	return v
}

// tpuChipBounds holds the topology of a part of a TPU host, by the number of chips. Without the
// bounds, libtpu expects all chips of the host. JAX's multi-process tests use the same values
// (jax/_src/test_multiprocess.py).
var tpuChipBounds = map[int]string{1: "1,1,1", 2: "1,2,1", 4: tpuFourChipBounds}

// tpuFourChipBounds is the topology of four chips. libtpu assumes that these bounds cover the whole
// host, and takes a host-wide lock unless tpuSkipLockEnvVar is set (XLA, TryAcquireTpuLock).
const tpuFourChipBounds = "2,2,1"

// countDevices returns the number of the node's devices from vendor.
func (s Site) countDevices(vendor string) (n int) {
	if s.Node == nil {
		return 0
	}
	for _, d := range s.Node().GetDevices() {
		if d.GetVendor() == vendor {
			n++
		}
	}
	return n
}

// formatIndexList returns the comma-separated indexes from 0 to n-1.
func formatIndexList(n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString("," + strconv.Itoa(i))
	}
	return strings.TrimPrefix(b.String(), ",")
}
