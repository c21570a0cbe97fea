package hostcheck

import (
	"context"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"llmos/agent/device"
	"llmos/agent/device/nvidia"
	"llmos/proto/util/lazyregexp"
)

// Prefixes of PCI_ID and PCI_CLASS in a sysfs uevent file. The kernel omits a class's leading zero.
const (
	vendorNVIDIA   = "10DE:"
	vendorMellanox = "15B3:"
	vendorAMD      = "1002:"
	classDisplay   = "3"   // 0300 is a VGA controller; 0302 is a GPU without display output
	classCompute   = "12"  // processing accelerator, used by AMD GPUs without display output
	classBridge    = "680" // with NVIDIA as the vendor, an NVSwitch
)

// switchManagerMark is in the vital product data (VPD) of an adapter that manages NVLink 5 switches.
// Only root can read the VPD.
const switchManagerMark = "SW_MNG"

var (
	moduleVersionPattern  = lazyregexp.New(`Kernel Module\s+(?:for \S+\s+)?([0-9]+(?:\.[0-9]+)+)`)
	libraryVersionPattern = lazyregexp.New(`\.so\.([0-9]+(?:\.[0-9]+)+)$`)
)

// libraryDirs are the directories in which distributions install the NVIDIA libraries. Debian uses
// a subdirectory per version.
var libraryDirs = []string{"/usr/lib/*-linux-gnu", "/usr/lib/*-linux-gnu/nvidia/*", "/usr/lib64", "/usr/lib", "/usr/local/nvidia/lib64"}

// readGPUs fills r.NVIDIA and r.AMD.
func (h Host) readGPUs(ctx context.Context, r *Facts) {
	n := &r.NVIDIA
	for _, file := range h.glob("/sys/bus/pci/devices/*/uevent") {
		info := h.readUevent(file)
		d := PCIDevice{Address: filepath.Base(filepath.Dir(file)), Driver: info["DRIVER"]}
		class, id := info["PCI_CLASS"], info["PCI_ID"]
		gpu := strings.HasPrefix(class, classDisplay) && len(class) == 5 || strings.HasPrefix(class, classCompute) && len(class) == 6
		switch {
		case strings.HasPrefix(id, vendorNVIDIA) && gpu:
			n.GPUs = append(n.GPUs, d)
		case strings.HasPrefix(id, vendorNVIDIA) && strings.HasPrefix(class, classBridge):
			n.Switches++
		case strings.HasPrefix(id, vendorMellanox) && strings.Contains(h.readText(filepath.Dir(file)+"/vpd"), switchManagerMark):
			n.SwitchManagers = append(n.SwitchManagers, d.Address)
		case strings.HasPrefix(id, vendorAMD) && gpu:
			r.AMD.GPUs = append(r.AMD.GPUs, d)
		}
	}
	r.AMD.KFD, r.AMD.RenderNodes = h.Stat("/dev/kfd"), len(h.glob("/dev/dri/renderD*"))
	if len(n.GPUs) > 0 {
		h.readNVIDIADriver(ctx, n)
	}
}

// readUevent returns the variables in a sysfs uevent file.
func (h Host) readUevent(file string) map[string]string {
	info := map[string]string{}
	for line := range strings.Lines(h.readText(file)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		info[name] = value
	}
	return info
}

func (h Host) readNVIDIADriver(ctx context.Context, n *NVIDIAFacts) {
	info := h.readText("/proc/driver/nvidia/version")
	if m := moduleVersionPattern().FindStringSubmatch(info); m != nil {
		n.ModuleVersion, n.OpenModule = m[1], strings.Contains(info, "Open Kernel Module")
	}
	for _, list := range h.glob("/lib/modules/*/modules.dep") {
		if regexp.MustCompile(`(?m)(^|/)nvidia\.ko[.a-z]*:`).MatchString(h.readText(list)) {
			n.BuiltForKernels = append(n.BuiltForKernels, filepath.Base(filepath.Dir(list)))
		}
	}
	seen := map[string]bool{}
	for _, dir := range libraryDirs {
		for _, f := range h.glob(dir+"/libcuda.so.*", dir+"/libnvidia-ml.so.*") {
			if m := libraryVersionPattern().FindStringSubmatch(f); m != nil && !seen[m[1]] {
				seen[m[1]] = true
				n.Libraries = append(n.Libraries, m[1])
			}
		}
	}
	for _, f := range h.glob("/dev/nvidia*") {
		n.Files = append(n.Files, filepath.Base(f))
	}
	n.FabricManagerRunning = h.isRunning("nv-fabricmanager")
	if len(n.SwitchManagers) > 0 {
		n.SubnetManagerRunning, n.UMADLoaded = h.isRunning("nvlsm"), h.exists("/sys/class/infiniband_mad")
	}
	// If the driver or device files were missing, nvidia-smi and NVML would modify the host by
	// loading or creating them.
	if n.ModuleVersion != "" && containsAll(n.Files, "nvidiactl", "nvidia0") {
		n.SMI = parseSMI(h.SMI(ctx))
		h.readNVLinkDomain(ctx, n)
	}
}

// readNVLinkDomain reads the domain in the same way as the agent, so that the domain equals the
// node label nvlink_domain.
func (h Host) readNVLinkDomain(ctx context.Context, n *NVIDIAFacts) {
	if n.SMI != nil && !slices.ContainsFunc(n.SMI.GPUs, func(g SMIGPU) bool { return g.Fabric == fabricCompleted }) {
		return
	}
	devices, err := h.ProbeNVIDIA(ctx)
	if err != nil {
		n.DomainError = err.Error()
		return
	}
	if n.Domain = device.NVLinkDomain(devices); n.Domain != "" {
		n.IMEXRunning, n.IMEXChannel = h.isRunning("nvidia-imex"), nvidia.ReadDriverState(h.Root).IMEX
	}
}
