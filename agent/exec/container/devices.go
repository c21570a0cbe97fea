package container

import (
	"slices"
	"strings"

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

// HasCDI reports whether the runtime can use a CDI file that describes an NVIDIA GPU.
func (i RuntimeInfo) HasCDI() bool { return len(loadCDIDevices(i.Info.CDISpecDirs)) > 0 }

// Devices describes the devices of a container.
type Devices struct {
	IDs     []string // IDs of the allocated devices
	Granted []string // device file of each ID
	Files   []string // all device files that the task may use; see cgroup.DeviceFiles
}

// AddDevices adds devices to c. It returns the ID of the first device that the runtime cannot
// attach, or "" on success.
//
// All device files are listed explicitly, even if the runtime's GPU support also adds the files,
// because the runtime records cgroup rules only for listed files. If systemd manages the
// container's cgroup, each daemon-reload restores the recorded rules and would revoke the other
// devices from the running task (NVIDIA/nvidia-container-toolkit#48). The files also need /dev/char
// entries; see createDevCharSymlink.
func AddDevices(c *docker.ContainerConfig, runtime RuntimeInfo, devices Devices) (missing string) {
	h := &c.HostConfig
	for _, f := range devices.Files {
		h.Devices = append(h.Devices, docker.Device{PathOnHost: f, PathInContainer: f, CgroupPermissions: "rwm"})
	}
	missing = addNVIDIADevices(c, runtime, devices.Granted, devices.IDs)
	slices.SortStableFunc(h.Devices, func(a, b docker.Device) int { return strings.Compare(a.PathInContainer, b.PathInContainer) })
	h.Devices = slices.CompactFunc(h.Devices, func(a, b docker.Device) bool { return a.PathInContainer == b.PathInContainer })
	for _, d := range h.Devices {
		createDevCharSymlink("/dev/char", d.PathOnHost)
	}
	return missing
}
