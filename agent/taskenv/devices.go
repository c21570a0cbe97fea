package taskenv

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

// configureDevices sets the device files that the task may open, its GPU numbering and its CPU
// affinity.
//
// The task may also open the GPUs of its attempt's other tasks on this node. NCCL moves data
// between the GPUs of two processes with CUDA IPC, which requires each process to open the other's
// GPU. Without the device file, NCCL fails or falls back to host memory (NVIDIA/nccl#324, #1647).
// Since CUDA 10.1 the peer GPU need not be visible to CUDA (see NCCL's p2p.cc).
// CUDA_VISIBLE_DEVICES therefore lists only the task's own GPUs, and device 0 is always one of
// those.
func (s Site) configureDevices(a *pb.Assignment, spec *exec.Spec) error {
	spec.DeviceIDs = DeviceIDs(a)
	spec.Devices = s.deviceFiles(spec.DeviceIDs)
	if s.Node == nil {
		return nil
	}
	node := s.Node()
	own := findDevices(node, spec.DeviceIDs)
	spec.GPUVariables = deviceVarsToRenumber(node, own, spec.Env)
	spec.CPUs = s.cpuAffinityForGPUs(a, node, spec.DeviceIDs)
	var others []string
	for _, d := range findDevices(node, a.GetNeighbourDevices()) {
		if supportsPeerAccess(d) && slices.ContainsFunc(own, supportsPeerAccess) && !slices.Contains(spec.DeviceIDs, d.GetId()) {
			others = append(others, d.GetId())
		}
	}
	if len(others) > 0 {
		spec.DeviceIDs = append(spec.DeviceIDs, others...)
		spec.Devices = append(spec.Devices, s.deviceFiles(others)...)
	}
	if RunsInContainer(a) && len(a.GetNeighbourDevices()) > 0 {
		spec.Gang = fmt.Sprintf("%s.e%d", a.GetTask().GetJobId(), a.GetTask().GetEpoch())
	}
	return s.grantMIGCapabilities(own, spec)
}

// grantMIGCapabilities adds the capability files of the task's own MIG slices to spec. The slices
// of a GPU share the GPU's device file, so only the capability files separate the slices.
func (s Site) grantMIGCapabilities(own []*pb.Device, spec *exec.Spec) error {
	for _, d := range own {
		if s.MIGCapabilityFiles == nil || d.GetVendor() != vendorNVIDIA || !isMIGSlice(d) {
			continue
		}
		files, err := s.MIGCapabilityFiles(d.GetId())
		if err != nil {
			return starterror.Wrap(starterror.Node, false, fmt.Errorf("%w (to check the node's slices, run: nvidia-smi mig -lci)", err))
		}
		spec.CapabilityFiles = append(spec.CapabilityFiles, files...)
	}
	return nil
}

// supportsPeerAccess reports whether another GPU can access d's memory. MIG slices do not support
// P2P (NVIDIA Multi-Instance GPU User Guide). RCCL runs across the partitions of an AMD GPU (RCCL
// usage tips, on the CPX mode of MI300X).
func supportsPeerAccess(d *pb.Device) bool {
	return !isMIGSlice(d) && slices.Contains([]string{vendorNVIDIA, vendorAMD, vendorIntel}, d.GetVendor())
}

// isPartOfGPU reports whether d is a MIG slice or a partition of an AMD GPU.
func isPartOfGPU(d *pb.Device) bool { return d.GetParent() != "" || d.GetMigProfile() != "" }

// isMIGSlice reports whether d is a MIG slice. Unlike a slice, an AMD partition has its own device
// file and its own index.
func isMIGSlice(d *pb.Device) bool { return isPartOfGPU(d) && d.GetVendor() != vendorAMD }

// findDevices returns the node's devices with the given IDs, in that order. Unknown IDs are
// skipped.
func findDevices(node *pb.Node, ids []string) (found []*pb.Device) {
	for _, id := range ids {
		if i := slices.IndexFunc(node.GetDevices(), func(d *pb.Device) bool { return d.GetId() == id }); i >= 0 {
			found = append(found, node.Devices[i])
		}
	}
	return found
}

// deviceVarsToRenumber returns the variables from visibleDeviceEnv whose values the shim must
// replace with device indexes.
//
// CUDA accepts both indexes and UUIDs, but vLLM, the DeepSpeed launcher and others parse the
// variable as integers (vllm-project/vllm#13815). UUIDs are kept in these cases:
//
//   - MIG slices, which have no indexes.
//   - MPS, whose server has already numbered the devices (NVIDIA Multi-Process Service,
//     CUDA_VISIBLE_DEVICES).
//   - Jobs that set a different CUDA_DEVICE_ORDER.
//   - ROCm, which accepts UUIDs and whose other readers, such as torch.cuda, only count the
//     entries. If one of the task's AMD devices has no UUID, all entries become indexes.
//
// Level Zero accepts only indexes.
func deviceVarsToRenumber(node *pb.Node, own []*pb.Device, env []string) (all []processsetup.GPUVariable) {
	for _, v := range []struct{ variable, vendor string }{{cudaVisibleEnvVar, vendorNVIDIA}, {rocmVisibleEnvVar, vendorAMD}, {levelZeroMaskEnvVar, vendorIntel}} {
		s := processsetup.GPUVariable{Name: v.variable, Value: processsetup.Getenv(env, v.variable)}
		for _, d := range own {
			if d.GetVendor() == v.vendor && !isMIGSlice(d) {
				s.DeviceFiles = append(s.DeviceFiles, d.GetPath())
			}
		}
		if len(s.DeviceFiles) == 0 || len(s.DeviceFiles) != 1+strings.Count(s.Value, ",") || v.vendor == vendorAMD && listsOnlyUUIDs(s.Value) {
			continue
		}
		if v.vendor == vendorNVIDIA && (processsetup.Getenv(env, cudaOrderEnvVar) != cudaOrderPCIBusID || processsetup.Getenv(env, mpsPipeDirEnvVar) != "") {
			continue
		}
		s.HostDeviceFiles, s.AmbiguousFiles = enumerateGPUFiles(node, v.vendor)
		all = append(all, s)
	}
	return all
}

// listsOnlyUUIDs reports whether every entry of a comma-separated list is a GPU's UUID.
func listsOnlyUUIDs(list string) bool {
	for entry := range strings.SplitSeq(list, ",") {
		if !strings.HasPrefix(entry, "GPU-") {
			return false
		}
	}
	return true
}

// enumerateGPUFiles returns the device files of a vendor's GPUs in the order that the vendor's
// library uses: PCI bus order for NVIDIA, and driver order otherwise. uncertain lists the GPUs
// that have MIG slices or have failed, which the library may skip.
func enumerateGPUFiles(node *pb.Node, vendor string) (files, uncertain []string) {
	var found []*pb.Device
	for _, d := range node.GetDevices() {
		if d.GetVendor() == vendor && d.GetPath() != "" {
			found = append(found, d)
		}
	}
	slices.SortStableFunc(found, func(a, b *pb.Device) int {
		if vendor == vendorNVIDIA {
			return cmp.Or(cmp.Compare(a.GetBusId(), b.GetBusId()), cmp.Compare(a.GetIndex(), b.GetIndex()))
		}
		return cmp.Compare(a.GetIndex(), b.GetIndex())
	})
	indexes := map[int32]bool{}
	for _, d := range found {
		indexes[d.GetIndex()] = true
	}
	for _, d := range found {
		// A guest agent omits other users' GPUs, but the library numbers those GPUs unless the task's
		// device access is restricted. An empty path stands for such a GPU.
		for i := d.GetIndex() - 1; i >= 0 && !indexes[i]; i-- {
			indexes[i] = true
			files = append(files, "")
		}
		if !slices.Contains(files, d.GetPath()) {
			files = append(files, d.GetPath())
		}
		if isMIGSlice(d) || d.GetHealth() == pb.DeviceHealth_DEVICE_HEALTH_FAILED {
			uncertain = append(uncertain, d.GetPath())
		}
	}
	return files, slices.Compact(uncertain)
}

// threadAffinityEnvVars are the variables with which a job controls its own thread placement. If
// any is set, llmos does not pin the job's tasks to CPUs.
var threadAffinityEnvVars = []string{"OMP_PROC_BIND", "OMP_PLACES", "GOMP_CPU_AFFINITY", "KMP_AFFINITY"}

// cpuAffinityForGPUs returns the CPUs closest to the GPUs of a task that has whole GPUs. It returns
// nil if there are fewer such CPUs than the task requested, the topology is unknown, or the job
// pins its own threads.
func (s Site) cpuAffinityForGPUs(a *pb.Assignment, node *pb.Node, ids []string) []int {
	for _, name := range threadAffinityEnvVars {
		if _, own := a.GetRole().GetEnv()[name]; own {
			return nil
		}
	}
	var all []gpuLocation
	for _, d := range node.GetDevices() {
		own := slices.Contains(ids, d.GetId())
		if own && (isPartOfGPU(d) || d.GetPath() == "") {
			return nil
		}
		if d.GetPath() != "" {
			all = append(all, gpuLocation{BusID: d.GetBusId(), NUMANode: int(d.GetNumaNode()), Allocated: own})
		}
	}
	if slices.ContainsFunc(a.GetAllocation().GetDevices(), func(g *pb.DeviceGrant) bool { return IsFractionalGrant(g, deviceMemoryOnNode(node, g.GetDeviceId())) }) {
		return nil
	}
	var allowed unix.CPUSet
	if unix.SchedGetaffinity(0, &allowed) != nil {
		return nil
	}
	cpus := cpusNearGPUs(cmp.Or(s.Sysfs, "/sys"), all, &allowed)
	if int64(len(cpus))*milliPerCPU < a.GetAllocation().GetCpuMilli() {
		return nil
	}
	return cpus
}

const milliPerCPU = 1000

func deviceMemoryOnNode(node *pb.Node, id string) (bytes int64) {
	for _, d := range findDevices(node, []string{id}) {
		bytes = d.GetMemoryBytes()
	}
	return bytes
}

// wslDevice is the file of an NVIDIA GPU that has no file of its own. Tests replace the path.
var wslDevice = cgroup.WSLDevice

// deviceFiles returns the device file paths for the given device IDs.
func (s Site) deviceFiles(ids []string) (files []string) {
	if s.Device == nil {
		return nil
	}
	for _, id := range ids {
		if d := s.Device(id); d.GetPath() != "" {
			files = append(files, d.GetPath())
		} else if d.GetVendor() == vendorNVIDIA && unix.Access(wslDevice, unix.F_OK) == nil {
			files = append(files, wslDevice)
		}
	}
	return files
}
