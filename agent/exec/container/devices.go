package container

import (
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/docker"
)

// This file attaches devices to containers. NVIDIA GPUs use the runtime's GPU support. Other
// devices are attached as device files.

// RuntimeInfo describes the container runtime.
type RuntimeInfo struct {
	Version docker.RuntimeVersion
	Info    docker.Info
}

// HasNVIDIARuntime reports whether the NVIDIA runtime is registered with the container runtime.
func (i RuntimeInfo) HasNVIDIARuntime() bool {
	_, ok := i.Info.Runtimes[nvidiaDriver]
	return ok
}

// HasCDI reports whether any CDI file describes an NVIDIA GPU.
func (i RuntimeInfo) HasCDI() bool { return len(loadCDIDevices(i.Info.CDISpecDirs)) > 0 }

// AddDevices adds the devices with the given files and IDs to c. It returns the ID of the first
// device that the runtime cannot attach, or "" on success.
func AddDevices(c *docker.ContainerConfig, runtime RuntimeInfo, files, ids []string) (missing string) {
	h := &c.HostConfig
	h.Devices = append(h.Devices, GlobDevices(nonNVIDIADeviceFiles(files))...)
	missing = addNVIDIADevices(c, runtime, files, ids)
	slices.SortFunc(h.Devices, func(a, b docker.Device) int { return strings.Compare(a.PathInContainer, b.PathInContainer) })
	h.Devices = slices.CompactFunc(h.Devices, func(a, b docker.Device) bool { return a.PathInContainer == b.PathInContainer })
	for _, d := range h.Devices {
		if isNVIDIADeviceFile(d.PathOnHost) {
			createDevCharSymlink("/dev/char", d.PathOnHost)
		}
	}
	return missing
}

// nonNVIDIADeviceFiles returns the granted device files that can be attached directly, plus the
// related control devices. NVIDIA devices are excluded, because those devices also need the
// driver's libraries.
func nonNVIDIADeviceFiles(granted []string) (files []string) {
	for _, f := range granted {
		if !isNVIDIADeviceFile(f) {
			files = append(files, f)
		}
	}
	if len(files) > 0 {
		files = append(files, "/dev/kfd", "/dev/vfio/vfio")
	}
	return files
}

// GlobDevices returns the existing device files that match patterns.
func GlobDevices(patterns []string) (out []docker.Device) {
	for _, pattern := range patterns {
		files, err := filepath.Glob(pattern)
		if err != nil {
			continue
		}
		for _, f := range files {
			if _, ok := cgroup.DeviceRuleForFile(f); ok {
				out = append(out, docker.Device{PathOnHost: f, PathInContainer: f, CgroupPermissions: "rwm"})
			}
		}
	}
	return out
}
