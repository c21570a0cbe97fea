//go:build cgo && linux

package nvidia

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"llmos/agent/device"
)

// NVMLMain implements the hidden nvml-probe command. It reads requests from in and writes responses
// to out until in is closed, then returns the process exit code. It must run in a separate process,
// because calling a symbol that the driver lacks kills the process.
func NVMLMain(in io.Reader, out io.Writer) int {
	return serveNVML(in, out, nvml.New(), "/sys")
}

// serveNVML is NVMLMain with a replaceable NVML library and sysfs path, for tests.
func serveNVML(in io.Reader, out io.Writer, lib nvml.Interface, sysfs string) int {
	return newNVMLServer(lib, sysfs).serve(in, out)
}

func newNVMLServer(lib nvml.Interface, sysfs string) *nvmlServer {
	return &nvmlServer{lib: lib, sysfs: sysfs, known: map[int][]childDevice{}, xids: newXIDListener(lib), replaced: isLibraryReplaced}
}

func (s *nvmlServer) serve(in io.Reader, out io.Writer) int {
	defer s.shutdown()
	return serveChild(in, out, s.handleRequest)
}

// nvmlServer serves requests using an NVML library. No other library function may be called before
// Init succeeds, because the real library would kill the process.
type nvmlServer struct {
	lib         nvml.Interface
	sysfs       string
	initialized bool
	known       map[int][]childDevice // last successfully described devices, by GPU index
	memoryNodes []int                 // NUMA nodes that consist of GPU memory; includes those of lost GPUs
	xids        *xidListener
	watchedGPUs string // space-separated UUIDs of the GPUs watched for XID errors

	replaced func() bool // reports whether the loaded library file has been replaced

	islands    map[string]string // cached NVLink island names by UUID, for the GPUs in islandsKey
	islandsKey string
}

func (s *nvmlServer) shutdown() {
	s.xids.close()
	if s.initialized {
		safeCall(s.lib.Shutdown)
	}
}

func (s *nvmlServer) handleRequest(q childRequest) childResponse {
	a, count := s.initAndCountGPUs()
	switch {
	case a.NoDriver || a.Error != "":
	case q.Usage:
		s.fillUsage(&a, count)
	case q.Events:
		a.Events = s.xids.drainEvents()
	case q.Partition != nil:
		if err := partitionGPU(s.lib, *q.Partition); err != nil {
			a.Error = err.Error()
		}
	default:
		s.fillDevices(&a, count)
	}
	return a
}

// initAndCountGPUs initializes NVML if necessary and returns the number of GPUs. On failure the
// returned response describes the problem.
func (s *nvmlServer) initAndCountGPUs() (childResponse, int) {
	if !s.initialized {
		switch ret := safeCall(s.lib.Init); ret {
		case nvml.SUCCESS, nvml.ERROR_ALREADY_INITIALIZED:
			s.initialized = true
		case nvml.ERROR_LIBRARY_NOT_FOUND, nvml.ERROR_DRIVER_NOT_LOADED:
			return childResponse{NoDriver: true}, 0
		case nvml.ERROR_LIB_RM_VERSION_MISMATCH:
			return childResponse{Unusable: reasonVersionMismatch}, 0
		default:
			return childResponse{Error: "initialization failed: " + nvmlErrorText(ret)}, 0
		}
	}
	count, ret := safeCallValue(s.lib.DeviceGetCount)
	if ret != nvml.SUCCESS {
		return childResponse{Error: "cannot count the GPUs: " + nvmlErrorText(ret)}, 0
	}
	return childResponse{}, min(count, device.MaxDevices)
}

// fillDevices adds the devices of all GPUs to the response. An unresponsive GPU is marked failed
// and listed with its last known description, or with a placeholder ID if it was never described.
func (s *nvmlServer) fillDevices(a *childResponse, count int) {
	if a.Driver, _ = safeCallValue(s.lib.SystemGetDriverVersion); s.replaced() {
		a.LibraryReplaced = true
		return
	}
	s.xids.start()
	if failure := s.xids.lastFailure(); failure != "" {
		a.Error = "cannot monitor XID errors: " + failure
		return
	}
	var whole []unpartitionedGPU
	failed := map[int]error{}
	before, listed := maps.Clone(s.known), map[string]bool{}
	for i := range count {
		found, handle, err := s.describeGPU(i)
		if err != nil {
			failed[i] = err
			continue
		}
		s.known[i] = found
		s.recordMemoryNodes(handle)
		if len(found) == 1 && found[0].Parent == "" && found[0].Failed == "" {
			whole = append(whole, unpartitionedGPU{found[0].UUID, handle})
		}
		for _, d := range found {
			listed[d.UUID] = true
		}
		a.Devices = append(a.Devices, found...)
	}
	a.MemoryNodes = s.memoryNodes
	s.updateWatchedGPUs(a.Devices)
	for i := range count {
		if err := failed[i]; err != nil {
			a.Devices = append(a.Devices, lastKnownAsFailed(before[i], listed, i, err)...)
			if len(failed) == count && before[i] == nil {
				a.Error, a.Devices = err.Error(), nil // all GPUs failed, so report a driver error
				return
			}
		}
	}
	slices.SortStableFunc(a.Devices, func(x, y childDevice) int { return cmp.Compare(x.Index, y.Index) })
	a.Devices = a.Devices[:min(len(a.Devices), device.MaxDevices)]
	islands := s.nvlinkIslands(whole)
	for i, d := range a.Devices {
		a.Devices[i].Island = islands[d.UUID]
	}
}

// lastKnownAsFailed returns the last known devices at the index of an unresponsive GPU, marked
// failed. It omits devices that are now listed at another index, because NVML renumbers GPUs when a
// GPU disappears.
func lastKnownAsFailed(old []childDevice, listed map[string]bool, index int, err error) []childDevice {
	var out []childDevice
	for _, d := range old {
		if !listed[d.UUID] {
			listed[d.UUID] = true
			d.Failed = err.Error()
			out = append(out, d)
		}
	}
	if out == nil {
		out = []childDevice{{UUID: fmt.Sprintf("%s%d", placeholderIDPrefix, index), Name: "GPU", Index: int32(index), Minor: -1, NUMANode: -1, Failed: err.Error()}}
	}
	return out
}

// updateWatchedGPUs makes the XID listener resubscribe if the set of responsive GPUs has changed.
func (s *nvmlServer) updateWatchedGPUs(devices []childDevice) {
	var ids []string
	for _, d := range devices {
		ids = append(ids, cmp.Or(d.Parent, d.UUID))
	}
	slices.Sort(ids)
	if key := strings.Join(slices.Compact(ids), " "); key != s.watchedGPUs {
		if s.watchedGPUs != "" {
			s.xids.requestResubscribe()
		}
		s.watchedGPUs = key
	}
}

// describeGPU returns the allocatable devices of the GPU at index: the GPU itself, or its slices in
// MIG mode. The error identifies the NVML call that failed.
func (s *nvmlServer) describeGPU(index int) ([]childDevice, nvml.Device, error) {
	handle, ret := safeCallValue(func() (nvml.Device, nvml.Return) { return s.lib.DeviceGetHandleByIndex(index) })
	if ret != nvml.SUCCESS {
		return nil, nil, fmt.Errorf("device %d: %s", index, nvmlErrorText(ret))
	}
	uuid, ret := safeCallValue(handle.GetUUID)
	if ret != nvml.SUCCESS {
		return nil, nil, fmt.Errorf("cannot read the UUID of device %d: %s", index, nvmlErrorText(ret))
	}
	name, ret := safeCallValue(handle.GetName)
	if ret != nvml.SUCCESS {
		return nil, nil, fmt.Errorf("cannot read the name of device %d: %s", index, nvmlErrorText(ret))
	}
	migMode := inMIGMode(handle)
	memory, unified, ret := s.memorySize(handle)
	if ret != nvml.SUCCESS && !migMode { // in MIG mode only root can read the GPU's total memory
		return nil, nil, fmt.Errorf("cannot read the memory size of device %d: %s", index, nvmlErrorText(ret))
	}
	d := childDevice{UUID: uuid, Name: name, MemoryBytes: memory, UnifiedMemory: unified, Index: int32(index), Minor: -1, NUMANode: -1}
	// The remaining properties are optional and stay unknown if a call fails.
	if minor, ret := safeCallValue(handle.GetMinorNumber); ret == nvml.SUCCESS {
		d.Minor = int32(minor)
	}
	if pci, ret := safeCallValue(handle.GetPciInfo); ret == nvml.SUCCESS {
		d.BusID = formatBusID(pci)
		d.NUMANode = readNUMANode(s.sysfs, d.BusID)
		d.PCIePath = pciePath(s.sysfs, d.BusID)
	}
	fabric := s.fabricInfo(handle)
	d.NVLinkDomain = nvlinkDomain(fabric)
	d.Failed, d.Warning = cmp.Or(s.rowRemappingProblem(handle), s.fabricProblem(handle, fabric)), gpuWarnings(handle)
	if !migMode {
		d.NVLinks = countActiveNVLinks(handle)
		return []childDevice{d}, handle, nil
	}
	found, err := describeMIGDevices(handle, d)
	if err != nil && s.known[index] == nil {
		d.Failed = err.Error()
		return []childDevice{d}, handle, nil
	}
	return found, handle, err
}

// reasonVersionMismatch is the health reason when the library was upgraded but the old kernel
// module is still loaded, so that new processes cannot use the driver.
const reasonVersionMismatch = "the NVIDIA driver was updated, but the old version is still loaded (driver/library version mismatch); reboot the host, " +
	"or stop the agent and all GPU processes and reload the kernel modules; llmos does not stop running tasks"

const reasonFabricNotReady = "the GPU's NVLink fabric is not initialized; start the nvidia-fabricmanager service, in the same version as the driver"

// errorRemedies maps NVML errors to an explanation and a fix for operators.
var errorRemedies = map[nvml.Return]string{
	nvml.ERROR_GPU_IS_LOST:        "the GPU has fallen off the bus; reboot the host, and if the error recurs, check the card, its cable and its slot",
	nvml.ERROR_RESET_REQUIRED:     "the GPU needs a reset; reboot the host, or when no task uses the GPU, run: nvidia-smi --gpu-reset",
	nvml.ERROR_INSUFFICIENT_POWER: "the GPU has insufficient power; check that its power cables are connected",
	nvml.ERROR_NO_PERMISSION:      "the agent has no permission to open the GPU; start the agent as root, or give its user access to /dev/nvidia*",
	nvml.ERROR_IRQ_ISSUE:          "the kernel does not receive the GPU's interrupts; reboot the host, and check for a firmware update for the board",
	nvml.ERROR_CORRUPTED_INFOROM:  "the GPU's InfoROM is corrupt; contact the vendor",
}

// nvmlErrorText returns the message for an NVML error, including a fix if one is known.
func nvmlErrorText(ret nvml.Return) string {
	if text := errorRemedies[ret]; text != "" {
		return text
	}
	return nvml.ErrorString(ret)
}

// isLibraryReplaced reports whether the NVML library file mapped by this process has been deleted,
// as happens in a driver upgrade.
func isLibraryReplaced() bool {
	maps, err := os.ReadFile("/proc/self/maps")
	return err == nil && mapsHaveDeletedLibrary(string(maps))
}

func mapsHaveDeletedLibrary(maps string) bool {
	for line := range strings.Lines(maps) {
		if strings.Contains(line, "/libnvidia-ml.so") && strings.HasSuffix(strings.TrimSpace(line), " (deleted)") {
			return true
		}
	}
	return false
}

// fabricInfo returns the state of the GPU's NVLink fabric. The state is
// GPU_FABRIC_STATE_NOT_SUPPORTED if the driver reports none.
func (s *nvmlServer) fabricInfo(gpu nvml.Device) nvml.GpuFabricInfo {
	if hasSymbol(s.lib, "nvmlDeviceGetGpuFabricInfo") {
		if info, ret := safeCallValue(gpu.GetGpuFabricInfo); ret == nvml.SUCCESS {
			return info
		}
	}
	return nvml.GpuFabricInfo{State: nvml.GPU_FABRIC_STATE_NOT_SUPPORTED}
}

// nvlinkDomain returns the name of the GPU's multi-node NVLink domain, or "" if there is none. NCCL
// uses NVLink between GPUs that have the same cluster UUID and clique ID. A zero UUID means that
// the fabric does not extend beyond the host.
func nvlinkDomain(info nvml.GpuFabricInfo) string {
	id := info.ClusterUuid
	if info.State != nvml.GPU_FABRIC_STATE_COMPLETED || nvml.Return(info.Status) != nvml.SUCCESS || id == [16]uint8{} {
		return ""
	}
	return fmt.Sprintf("%x-%x-%x-%x-%x.%d", id[:4], id[4:6], id[6:8], id[8:10], id[10:], info.CliqueId)
}

// fabricProblem returns why a GPU connected through NVSwitches is not usable yet, or "" if the
// fabric is ready or absent. CUDA returns error 802 ("system not yet initialized") until the fabric
// is configured. The A100 uses NVSwitches but reports no fabric state; its NVLinks stay down until
// the fabric is configured.
func (s *nvmlServer) fabricProblem(gpu nvml.Device, info nvml.GpuFabricInfo) string {
	switch {
	case info.State == nvml.GPU_FABRIC_STATE_NOT_SUPPORTED:
		if first, ret := safeCallValue(func() (nvml.EnableState, nvml.Return) { return gpu.GetNvLinkState(0) }); ret != nvml.SUCCESS || first == nvml.FEATURE_ENABLED ||
			inMIGMode(gpu) || countActiveNVLinks(gpu) > 0 || !HasNVSwitches(filepath.Dir(s.sysfs)) {
			return ""
		}
		return reasonFabricNotReady
	case info.State == nvml.GPU_FABRIC_STATE_NOT_STARTED:
		return reasonFabricNotReady
	case info.State == nvml.GPU_FABRIC_STATE_IN_PROGRESS:
		return "the GPU is unavailable while its NVLink fabric initializes; if this takes minutes, check the nvidia-fabricmanager log"
	case nvml.Return(info.Status) != nvml.SUCCESS:
		return "the GPU's NVLink fabric failed to initialize (" + nvml.ErrorString(nvml.Return(info.Status)) + "); check the nvidia-fabricmanager log, then reboot the host"
	}
	return ""
}

// hasSymbol reports whether the library exports a function. Older drivers lack newer functions, and
// calling a missing function kills the process. If the library does not support symbol lookup, as
// with test mocks, hasSymbol returns true.
func hasSymbol(lib nvml.Interface, function string) (found bool) {
	defer func() {
		if recover() != nil {
			found = true
		}
	}()
	return lib.Extensions().LookupSymbol(function) == nil
}

// gpuWarnings returns operator warnings about a working GPU, joined by semicolons.
func gpuWarnings(gpu nvml.Device) string {
	var warnings []string
	if mode, ret := safeCallValue(gpu.GetPersistenceMode); ret == nvml.SUCCESS && mode == nvml.FEATURE_DISABLED {
		warnings = append(warnings, "persistence mode is off, so an idle GPU takes seconds to reinitialize; to enable persistence mode, run: nvidia-smi -pm 1")
	}
	now, pending := 0, 0
	ret := safeCall(func() (ret nvml.Return) { now, pending, ret = gpu.GetMigMode(); return ret })
	if ret == nvml.SUCCESS && now != pending {
		warnings = append(warnings, "a MIG mode change is pending until the GPU is reset; reboot the host, or when no task uses the GPU, run: nvidia-smi --gpu-reset")
	}
	return strings.Join(warnings, "; ")
}

// formatBusID returns the PCI address in sysfs format, such as 0000:17:00.0, or "" if NVML reports
// none.
func formatBusID(pci nvml.PciInfo) string {
	var b strings.Builder
	for _, c := range pci.BusId {
		if c == 0 {
			break
		}
		b.WriteByte(byte(c))
	}
	id := strings.ToLower(b.String())
	if domain, rest, ok := strings.Cut(id, ":"); ok && len(domain) == 8 {
		return domain[4:] + ":" + rest // NVML uses an 8-digit domain and sysfs a 4-digit domain
	}
	return id
}

func readNUMANode(sysfs, busID string) int32 {
	if busID == "" || strings.ContainsAny(busID, "/\\") {
		return -1
	}
	text, err := os.ReadFile(filepath.Join(sysfs, "bus/pci/devices", busID, "numa_node"))
	if err != nil {
		return -1
	}
	n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 32)
	if err != nil {
		return -1
	}
	return int32(n)
}

// safeCall runs call and converts a panic to ERROR_FUNCTION_NOT_FOUND. The NVML binding panics on
// functions that the driver lacks.
func safeCall(call func() nvml.Return) (ret nvml.Return) {
	defer func() {
		if recover() != nil {
			ret = nvml.ERROR_FUNCTION_NOT_FOUND
		}
	}()
	return call()
}

func safeCallValue[T any](call func() (T, nvml.Return)) (value T, ret nvml.Return) {
	defer func() {
		if recover() != nil {
			ret = nvml.ERROR_FUNCTION_NOT_FOUND
		}
	}()
	return call()
}
