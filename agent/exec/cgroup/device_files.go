package cgroup

import (
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// This file lists the device files that a task may use. Processes and containers share the list.

// WSLDevice is the single device file of all GPUs under WSL 2.
const WSLDevice = "/dev/dxg"

// rdmaDevices are the devices for kernel-bypass communication. Every task may use these devices,
// just as every task may use the network. A pattern is expanded only if its marker exists, so that
// a host without the driver does not list /dev at the start of each task.
var rdmaDevices = []struct{ marker, pattern string }{
	{"/dev/infiniband", "/dev/infiniband/*"},
	{"/dev/knem", "/dev/knem"},
	{"/dev/cxi0", "/dev/cxi[0-9]*"}, // HPE Slingshot
}

// controlDevicePatterns match the vendors' control devices, which a task needs in addition to the
// allocated devices. The files in /dev/nvidia-caps are not control devices, because each of those
// files grants access to a MIG slice or to an administrative function.
var controlDevicePatterns = []string{
	"/dev/nvidiactl", "/dev/nvidia-modeset", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools",
	"/dev/nvidia-caps-imex-channels/*", // NVLink between hosts
	"/dev/gdrdrv",                      // GDRCopy
	"/dev/nvidia-fs*",                  // GPUDirect Storage
	WSLDevice, "/dev/kfd", "/dev/vfio/vfio",
}

// DeviceFiles returns the sorted device files that a task may use in addition to the basic devices,
// such as /dev/null. The granted patterns match the task's own devices. The allowed patterns match
// devices that the node operator permits for all tasks. Files that do not exist are omitted.
func DeviceFiles(granted, allowed []string) []string { return deviceFilesUnder("", granted, allowed) }

// deviceFilesUnder is like DeviceFiles, but prefixes each path with root.
func deviceFilesUnder(root string, granted, allowed []string) (files []string) {
	add := func(patterns ...string) {
		for _, pattern := range patterns {
			matches, _ := filepath.Glob(root + pattern) // a malformed pattern matches nothing
			for _, file := range matches {
				if _, ok := DeviceRuleForFile(file); ok {
					files = append(files, file)
				}
			}
		}
	}
	for _, d := range rdmaDevices {
		if unix.Access(root+d.marker, unix.F_OK) == nil {
			add(d.pattern)
		}
	}
	add(allowed...)
	if len(granted) > 0 {
		add(granted...)
		add(controlDevicePatterns...)
	}
	slices.Sort(files)
	return slices.Compact(files)
}
