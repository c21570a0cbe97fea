package container

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/docker"
)

// NVIDIA GPUs are attached through the Container Device Interface (CDI) or through the NVIDIA
// runtime.

const (
	nvidiaDriver       = "nvidia"
	nvidiaDevicePrefix = "nvidia" // prefix of device file names
)

// IsNVIDIADeviceFile reports whether file is the device file of an NVIDIA GPU. llmos detects no
// other GPUs under WSL 2.
func IsNVIDIADeviceFile(file string) bool {
	return strings.HasPrefix(filepath.Base(file), nvidiaDevicePrefix) || file == cgroup.WSLDevice
}

// NoGPUEnv stops the NVIDIA runtime, when configured as the default runtime, from attaching all
// GPUs at the request of the image's environment.
const NoGPUEnv = "NVIDIA_VISIBLE_DEVICES=void"

// addNVIDIADevices attaches NVIDIA GPUs to a container by the first method that applies: CDI, the
// NVIDIA runtime, or the equivalent of docker run --gpus. It returns the ID of the first GPU that
// cannot be attached, or "" on success.
func addNVIDIADevices(c *docker.ContainerConfig, runtime RuntimeInfo, files, ids []string) (missing string) {
	h := &c.HostConfig
	if !slices.ContainsFunc(files, IsNVIDIADeviceFile) {
		c.Env = append(c.Env, NoGPUEnv)
		return ""
	}
	known := loadCDIDevices(runtime.Info.CDISpecDirs)
	names, missing := resolveCDINames(known, files, ids)
	if missing == "" {
		c.Env = append(c.Env, NoGPUEnv)
		request := docker.DeviceRequest{Driver: "cdi"}
		for _, name := range names {
			request.DeviceIDs = append(request.DeviceIDs, cdiKind+"="+name)
			for _, node := range known[name].Nodes {
				d := docker.Device{PathOnHost: cmp.Or(node.HostPath, node.Path), PathInContainer: node.Path, CgroupPermissions: "rw"}
				if _, ok := cgroup.DeviceRuleForFile(d.PathOnHost); ok {
					h.Devices = append(h.Devices, d)
				}
			}
		}
		h.DeviceRequests = []docker.DeviceRequest{request}
		return ""
	}
	if runtime.Version.Kind != "docker" { // Podman ignores other device requests without an error
		return missing
	}
	request := docker.DeviceRequest{DeviceIDs: ids, Capabilities: [][]string{{"gpu"}}}
	if runtime.HasNVIDIARuntime() {
		request.Driver = nvidiaDriver
	}
	h.DeviceRequests = []docker.DeviceRequest{request}
	return ""
}

// createDevCharSymlink creates a MAJOR:MINOR link to a device file in dir, normally /dev/char. runc
// identifies allowed devices to systemd by these links, and omits devices without a link. udev
// creates the links for all devices except NVIDIA's; `nvidia-ctk system create-dev-char-symlinks`
// fills the same gap. Errors, such as an existing link or missing root permission, are ignored.
func createDevCharSymlink(dir, file string) {
	var st unix.Stat_t
	if !strings.HasPrefix(file, "/dev/") || unix.Stat(file, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR {
		return
	}
	_ = os.Symlink(file, filepath.Join(dir, fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))))
}
