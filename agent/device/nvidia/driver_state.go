package nvidia

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const (
	maxGPUs      = 64 // maximum number of GPUs listed from the PCI bus
	maxFileBytes = 64 << 10
	vendorID     = "0x10de"
	pciClass     = "0x03" // display controller class; 0x0300 is VGA and 0x0302 is a headless GPU
)

// PCIGPU is an NVIDIA GPU on the PCI bus.
type PCIGPU struct {
	BusID         string // PCI address, such as 0000:17:00.0
	BoundDriver   string // kernel driver bound to the GPU; empty if unbound
	Name          string // model name from the driver; empty if not yet known
	UUID          string // empty until the driver has initialized the GPU
	Minor         int    // minor number, as in /dev/nvidia<minor>; -1 if unknown
	Excluded      bool   // excluded by the driver's module parameters
	KnownToDriver bool   // listed in /proc/driver/nvidia/gpus
}

// IsUsable reports whether NVIDIA's driver controls the GPU or could bind to it. That is not the
// case for a GPU that is excluded or passed through to a virtual machine. Inside a container the
// PCI bus shows all of the host's GPUs, but the driver lists only the GPUs assigned to the
// container.
func (p PCIGPU) IsUsable() bool {
	return !p.Excluded && (p.BoundDriver == "" || p.BoundDriver == "nvidia" && p.KnownToDriver || p.BoundDriver == "nouveau")
}

// DeviceFile describes a character device file of the NVIDIA driver.
type DeviceFile struct {
	Path         string
	Major, Minor int
	mode         os.FileMode
	uid, gid     int
}

// DriverState is the state of the NVIDIA driver according to /proc, /sys and /dev.
type DriverState struct {
	GPUs         []PCIGPU     // sorted by bus ID
	Version      string       // version of the nvidia kernel module; empty if not loaded
	UVM          bool         // whether nvidia-uvm, which CUDA requires, is loaded
	MissingFiles []DeviceFile // required device files that do not exist
	IMEX         bool         // whether an IMEX channel exists for multi-node NVLink memory sharing
}

// ReadDriverState reads the driver state from the file tree under root, which is "/" except in
// tests. The state is empty on a host without NVIDIA GPUs.
func ReadDriverState(root string) DriverState {
	s := DriverState{GPUs: listPCIGPUs(root), Version: readText(root, "sys/module/nvidia/version")}
	if s.Version == "" && fileExists(root, "proc/driver/nvidia/version") {
		s.Version = "unknown"
	}
	majors := readCharDeviceMajors(root)
	_, s.UVM = majors["nvidia-uvm"]
	for _, f := range requiredDeviceFiles(root, s.GPUs, majors) {
		if !f.exists(root) {
			s.MissingFiles = append(s.MissingFiles, f)
		}
	}
	channels, _ := filepath.Glob(filepath.Join(root, imexDir, "channel*"))
	s.IMEX = len(channels) > 0
	return s
}

// HasNVSwitches reports whether the host has NVSwitches and NVLink is not disabled. On such a host
// CUDA cannot start until nvidia-fabricmanager has configured the switches.
func HasNVSwitches(root string) bool {
	const bus, bridge = "sys/bus/pci/devices", "0x068000"
	if readKeyValues(root, "proc/driver/nvidia/params")["NvLinkDisable"] == "1" {
		return false
	}
	entries, err := os.ReadDir(filepath.Join(root, bus))
	return err == nil && slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		return readText(root, bus, e.Name(), "vendor") == vendorID && readText(root, bus, e.Name(), "class") == bridge
	})
}

// UsableGPUs returns the GPUs that NVIDIA's driver controls or could bind to.
func (s DriverState) UsableGPUs() []PCIGPU {
	return slices.DeleteFunc(slices.Clone(s.GPUs), func(g PCIGPU) bool { return !g.IsUsable() })
}

// listPCIGPUs returns the NVIDIA GPUs on the PCI bus, with details from /proc/driver/nvidia.
func listPCIGPUs(root string) []PCIGPU {
	const bus = "sys/bus/pci/devices"
	entries, err := os.ReadDir(filepath.Join(root, bus))
	if err != nil {
		return nil
	}
	var gpus []PCIGPU
	for _, e := range entries { // entries are sorted by name, which is the PCI address
		dir := filepath.Join(bus, e.Name())
		if readText(root, dir, "vendor") != vendorID || !strings.HasPrefix(readText(root, dir, "class"), pciClass) || len(gpus) == maxGPUs {
			continue
		}
		g := PCIGPU{BusID: e.Name(), Minor: -1}
		if driver, err := os.Readlink(filepath.Join(root, dir, "driver")); err == nil {
			g.BoundDriver = filepath.Base(driver)
		}
		values := readKeyValues(root, "proc/driver/nvidia/gpus", e.Name(), "information")
		g.Name, g.Excluded, g.KnownToDriver = values["Model"], values["GPU Excluded"] == "Yes", len(values) > 0
		// The UUID contains "?" until the GPU is first used.
		if id := values["GPU UUID"]; strings.HasPrefix(id, "GPU-") && !strings.Contains(id, "?") {
			g.UUID = id
		}
		if minor, err := strconv.Atoi(values["Device Minor"]); err == nil && minor >= 0 {
			g.Minor = minor
		}
		gpus = append(gpus, g)
	}
	return gpus
}

// readCharDeviceMajors returns the registered character device major numbers, by driver name.
func readCharDeviceMajors(root string) map[string]int {
	out := map[string]int{}
	for line := range strings.Lines(readText(root, "proc/devices")) {
		if strings.HasPrefix(line, "Block devices") {
			break
		}
		number, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		if major, err := strconv.Atoi(number); err == nil {
			out[name] = major
		}
	}
	return out
}

// readKeyValues parses a file of `name: value` lines.
func readKeyValues(root string, parts ...string) map[string]string {
	out := map[string]string{}
	for line := range strings.Lines(readText(root, parts...)) {
		if name, value, ok := strings.Cut(line, ":"); ok {
			out[strings.TrimSpace(name)] = strings.TrimSpace(value)
		}
	}
	return out
}

func readText(root string, parts ...string) string {
	b, err := os.ReadFile(filepath.Join(append([]string{root}, parts...)...))
	if err != nil || len(b) > maxFileBytes {
		return ""
	}
	return string(bytes.TrimSpace(b))
}

func fileExists(root, path string) bool {
	_, err := os.Stat(filepath.Join(root, path))
	return err == nil
}
