package sysfs

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

const (
	kfdNodes      = "sys/class/kfd/kfd/topology/nodes"
	kfdProc       = "sys/class/kfd/kfd/proc"
	kfdXGMI       = 11 // io_link type of an XGMI link
	pciDomainBits = 16 // width of the PCI domain in KFD's device location
)

// AMDProber discovers AMD GPUs and their usage through KFD, the compute interface of the amdgpu
// driver (Linux: drivers/gpu/drm/amd/amdkfd/kfd_topology.c). A partitioned GPU, such as an MI300X
// in CPX mode, has one KFD node per partition. Each partition is listed as a device.
type AMDProber struct {
	fs      rootFS
	visible *amdVisibleSet
}

// NewAMDProber returns a prober that reads the file tree under root, which is "/" except in tests.
func NewAMDProber(root string) *AMDProber {
	a := &AMDProber{fs: rootFS(root)}
	if value, ok := os.LookupEnv(AMDVisibleDevicesEnvVar); ok {
		a.visible = &amdVisibleSet{value: value}
	}
	return a
}

// Name returns "amd".
func (a *AMDProber) Name() string { return "amd" }

// amdGPU is an AMD GPU and the identifiers that locate its sysfs files.
type amdGPU struct {
	device    *pb.Device
	node      int    // node number in the KFD topology
	gpuID     string // KFD's gpu_id
	pci       string
	uniqueID  uint64 // KFD's unique_id, shared by all partitions of a GPU; 0 if absent
	partition uint64 // partition number within the GPU
}

// Probe returns the AMD GPUs.
func (a *AMDProber) Probe(context.Context) ([]*pb.Device, error) {
	gpus, err := a.listGPUs()
	if err != nil {
		return nil, err
	}
	out := make([]*pb.Device, len(gpus))
	for i, g := range gpus {
		out[i] = g.device
	}
	return out, nil
}

func (a *AMDProber) listGPUs() ([]amdGPU, error) {
	var nodes []int
	for _, name := range a.fs.listDir(kfdNodes) {
		if n, err := strconv.Atoi(name); err == nil {
			nodes = append(nodes, n)
		}
	}
	slices.Sort(nodes)
	var gpus []amdGPU
	for _, n := range nodes {
		dir := filepath.Join(kfdNodes, strconv.Itoa(n))
		gpuID := a.fs.readText(dir, "gpu_id")
		if gpuID == "" || gpuID == "0" { // this KFD node is a CPU
			continue
		}
		p := a.fs.readProperties(dir, "properties")
		if len(p) == 0 {
			return nil, fmt.Errorf("cannot read the KFD properties of AMD GPU %s: the driver is still loading, or the agent has no permission to read them", gpuID)
		}
		if len(gpus) == maxDevices {
			break
		}
		gpus = append(gpus, a.describeGPU(n, gpuID, p, len(gpus)))
	}
	a.assignXGMIIslands(gpus)
	a.labelPartitions(gpus)
	return a.visible.filter(gpus), nil
}

// labelPartitions gives each partition of a GPU its own ID and memory size. KFD reports the same
// unique_id for all partitions, and ROCm identifies partitions only by index. The driver's memory
// and utilization files describe the whole GPU.
func (a *AMDProber) labelPartitions(gpus []amdGPU) {
	count := map[uint64]int{}
	for _, g := range gpus {
		count[g.uniqueID]++
	}
	for i, g := range gpus {
		if g.uniqueID == 0 || count[g.uniqueID] == 1 {
			continue
		}
		d := g.device
		d.Parent, d.Id = d.Id, fmt.Sprintf("amd-%016x-%d", g.uniqueID, g.partition)
		if own := a.memoryBankBytes(g.node); own > 0 {
			d.MemoryBytes = own
		} else {
			d.MemoryBytes /= int64(count[g.uniqueID])
		}
		d.Model = withMemorySuffix(a.modelName(g.pci, g.node), d.MemoryBytes)
		gpus[i].device = d
	}
}

// modelName returns the GPU's short model name, such as "MI300X".
func (a *AMDProber) modelName(pci string, node int) string {
	name := a.fs.readText(pciDevices, pci, "product_name")
	if name == "" {
		name = a.fs.readText(kfdNodes, strconv.Itoa(node), "name")
	}
	return normalizeAMDModel(name)
}

func (a *AMDProber) describeGPU(node int, gpuID string, p map[string]uint64, index int) amdGPU {
	location := p["location_id"]
	slot := fmt.Sprintf("%04x:%02x:%02x.", p["domain"]&(1<<pciDomainBits-1), location>>8&0xff, location>>3&0x1f)
	pci := slot + strconv.FormatUint(location&7, 10)
	if len(a.fs.listDir(pciDevices, pci)) == 0 && len(a.fs.listDir(pciDevices, slot+"0")) > 0 {
		pci = slot + "0" // the PCI function bits held a partition number
	}
	d := &pb.Device{Kind: "gpu", Vendor: "amd", Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(index), BusId: pci,
		NumaNode: a.fs.numaNode(pci), PciePath: a.fs.pciePath(pci)}
	if id := p["unique_id"]; id != 0 {
		d.Id = fmt.Sprintf("GPU-%016x", id) // same format as the ROCr runtime's UUID
	} else {
		d.Id = "amd-" + pci
	}
	if n, ok := a.fs.readInt(pciDevices, pci, "mem_info_vram_total"); ok && n > 0 {
		d.MemoryBytes = n
	} else {
		d.MemoryBytes = a.memoryBankBytes(node)
	}
	d.Model = withMemorySuffix(a.modelName(pci, node), d.MemoryBytes)
	if minor := p["drm_render_minor"]; minor > 0 && minor < 1<<20 {
		d.Path = fmt.Sprintf("/dev/dri/renderD%d", minor)
	}
	return amdGPU{device: d, node: node, gpuID: gpuID, pci: pci, uniqueID: p["unique_id"], partition: location & 7}
}

// memoryBankBytes returns the total size of a KFD node's VRAM banks.
func (a *AMDProber) memoryBankBytes(node int) (sum int64) {
	banks := filepath.Join(kfdNodes, strconv.Itoa(node), "mem_banks")
	for _, bank := range a.fs.listDir(banks) {
		p := a.fs.readProperties(banks, bank, "properties")
		// Heap types 1 and 2 are CPU-visible and private VRAM.
		if heap := p["heap_type"]; (heap == 1 || heap == 2) && p["size_in_bytes"] < math.MaxInt64 {
			sum += int64(p["size_in_bytes"])
		}
	}
	return sum
}

// normalizeAMDModel shortens a product name such as "AMD Instinct MI300X OAM" to "MI300X".
func normalizeAMDModel(name string) string {
	var parts []string
	for _, word := range strings.Fields(name) {
		switch strings.ToLower(word) {
		case "amd", "instinct", "radeon", "oam", "pcie", "graphics", "(tm)":
		default:
			parts = append(parts, word)
		}
	}
	if len(parts) == 0 {
		return "AMD-GPU"
	}
	return hyphenate(strings.Join(parts, " "))
}

// assignXGMIIslands gives GPUs that are connected by XGMI a common island name.
func (a *AMDProber) assignXGMIIslands(gpus []amdGPU) {
	at := map[uint64]int{}
	first := make([]int, len(gpus))
	for i, g := range gpus {
		at[uint64(g.node)], first[i] = i, i
	}
	for i, g := range gpus {
		links := filepath.Join(kfdNodes, strconv.Itoa(g.node), "io_links")
		for _, name := range a.fs.listDir(links) {
			p := a.fs.readProperties(links, name, "properties")
			j, gpu := at[p["node_to"]]
			if p["type"] != kfdXGMI || !gpu || first[i] == first[j] {
				continue
			}
			from, to := max(first[i], first[j]), min(first[i], first[j])
			for k := range first {
				if first[k] == from {
					first[k] = to
				}
			}
		}
	}
	size := make([]int, len(gpus))
	for _, f := range first {
		size[f]++
	}
	for i, f := range first {
		if size[f] > 1 {
			gpus[i].device.Island = fmt.Sprintf("xgmi%d", f)
		}
	}
}

// Usage returns the GPUs' metrics and per-process memory.
func (a *AMDProber) Usage(context.Context) (device.Usage, error) {
	gpus, err := a.listGPUs()
	if err != nil {
		return device.Usage{}, err
	}
	use := device.Usage{Metrics: map[string]device.Metrics{}}
	for _, g := range gpus {
		f := a.readMetrics(g.pci)
		if g.device.Parent != "" {
			// These readings cover the whole GPU, not the partition.
			f.UtilizationPercent, f.UsedBytes = unknown, unknown
		}
		use.Metrics[g.device.Id] = f
	}
	for _, name := range a.fs.listDir(kfdProc) {
		pid, err := strconv.Atoi(name)
		if err != nil || pid < 1 {
			continue
		}
		for _, g := range gpus {
			if n, ok := a.fs.readInt(kfdProc, name, "vram_"+g.gpuID); ok && n > 0 && len(use.Processes) < device.MaxProcessUsages {
				use.Processes = append(use.Processes, device.ProcessUsage{DeviceID: g.device.Id, PID: pid, MemoryBytes: n})
			}
		}
	}
	return use, nil
}

func (a *AMDProber) readMetrics(pci string) device.Metrics {
	dir, f := filepath.Join(pciDevices, pci), device.UnknownMetrics
	if n, ok := a.fs.readInt(dir, "gpu_busy_percent"); ok && n >= 0 && n <= 100 {
		f.UtilizationPercent = int32(n)
	}
	if n, ok := a.fs.readInt(dir, "mem_info_vram_used"); ok && n >= 0 {
		f.UsedBytes = n
	}
	if n, ok := a.fs.readFirstMatchInt(dir, "hwmon/hwmon*/temp1_input"); ok && n >= 0 {
		f.Celsius = int32(min(n/1000, 1000))
	}
	// Both files are in microwatts.
	for _, name := range []string{"power1_average", "power1_input"} {
		if n, ok := a.fs.readFirstMatchInt(dir, "hwmon/hwmon*", name); ok && n >= 0 {
			f.Milliwatt = n / 1000
			break
		}
	}
	for line := range strings.Lines(a.fs.readText(dir, "ras/umc_err_count")) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		n, err := strconv.ParseInt(value, 10, 64)
		switch {
		case err != nil || n < 0:
		case name == "ue":
			f.ECCUncorrected = n
		case name == "ce":
			f.ECCCorrected = n
		}
	}
	return f
}
