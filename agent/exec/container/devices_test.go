package container

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
)

// writeCDISpec writes a CDI spec in the format of nvidia-ctk. The spec names one GPU by index, two
// by UUID, and the device "all".
func writeCDISpec(t *testing.T, file func(name string) string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	node := func(name string) string { return "{path: " + file(name) + "}" }
	text := "cdiVersion: 0.5.0\nkind: nvidia.com/gpu\ncontainerEdits:\n  deviceNodes: [" + node("nvidiactl") + ", " + node("nvidia-uvm") + "]\ndevices:\n" +
		"- name: \"0\"\n  containerEdits: {deviceNodes: [" + node("nvidia1") + "]}\n" + // GPU 0 uses /dev/nvidia1.
		"- name: GPU-b\n  containerEdits: {deviceNodes: [" + node("nvidia0") + "]}\n" +
		"- name: MIG-c\n  containerEdits: {deviceNodes: [" + node("nvidia3") + ", " + node("nvidia-caps/nvidia-cap12") + "]}\n" +
		"- name: all\n  containerEdits: {deviceNodes: [" + node("nvidia0") + ", " + node("nvidia1") + "]}\n"
	for name, text := range map[string]string{"nvidia.yaml": text, "other.json": `{"kind": "vendor.com/nic", "devices": [{"name": "1"}]}`} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestGPUsResolveToCDIDeviceNames(t *testing.T) {
	known := loadCDIDevices([]string{writeCDISpec(t, func(name string) string { return "/dev/" + name }), "/no/such"})
	for _, c := range []struct{ files, ids, want, missing string }{
		{"/dev/nvidia1 /dev/nvidia0", "GPU-a GPU-b", "0 GPU-b", ""},
		{"/dev/nvidia0", "GPU-x", "GPU-b", ""}, // The ID GPU-x is unknown, so the GPU is matched by its device file.
		{"/dev/nvidia3", "MIG-c", "MIG-c", ""},
		{"/dev/nvidia1", "MIG-1", "", "MIG-1"}, // A MIG slice is never matched by device file, because that would expose the whole GPU.
		{"/dev/nvidia7", "GPU-7", "", "GPU-7"},
	} {
		names, missing := resolveCDINames(known, strings.Fields(c.files), strings.Fields(c.ids))
		if strings.Join(names, " ") != c.want || missing != c.missing {
			t.Errorf("resolveCDINames(%s) = %v, %q; want %s, %q", c.ids, names, missing, c.want, c.missing)
		}
	}
}

// TestEveryGPUPassthroughModeListsDeviceFiles checks that the container configuration lists the
// GPUs' device files explicitly, whichever mechanism passes the GPUs in.
func TestEveryGPUPassthroughModeListsDeviceFiles(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string { return filepath.Join(dir, filepath.Base(name)) }
	for _, name := range []string{"nvidiactl", "nvidia1", "nvidia-cap12", "nvidia3"} { // nvidia-uvm is not loaded.
		if err := unix.Mknod(file(name), unix.S_IFCHR|0o600, int(unix.Mkdev(1, 3))); err != nil {
			t.Skip("no device files can be made here: ", err)
		}
	}
	dockerRuntime, podman := docker.RuntimeVersion{Kind: "docker"}, docker.RuntimeVersion{Kind: "podman"}
	for _, c := range []struct {
		name      string
		by        RuntimeInfo
		file, id  string
		requests  string
		files     string
		isMissing bool
	}{
		{"CDI", RuntimeInfo{dockerRuntime, docker.Info{CDISpecDirs: []string{writeCDISpec(t, file)}}}, file("nvidia3"), "MIG-c", "[{cdi [nvidia.com/gpu=MIG-c] []}]", "channel0 nvidia-cap12 nvidia3 nvidiactl", false},
		{"NVIDIA's runtime", RuntimeInfo{dockerRuntime, docker.Info{Runtimes: map[string]json.RawMessage{"nvidia": nil}}}, file("nvidia1"), "GPU-9", "[{nvidia [GPU-9] [[gpu]]}]", "channel0 nvidia1", false},
		{"docker run --gpus", RuntimeInfo{dockerRuntime, docker.Info{}}, file("nvidia1"), "GPU-9", "[{ [GPU-9] [[gpu]]}]", "channel0 nvidia1", false},
		{"WSL 2", RuntimeInfo{dockerRuntime, docker.Info{}}, "/dev/dxg", "GPU-9", "[{ [GPU-9] [[gpu]]}]", "channel0", false},
		{"Podman with CDI", RuntimeInfo{podman, docker.Info{CDISpecDirs: []string{writeCDISpec(t, file)}}}, file("nvidia1"), "GPU-a", "[{cdi [nvidia.com/gpu=0] []}]", "channel0 nvidia1 nvidiactl", false},
		{"Podman with NVIDIA's runtime", RuntimeInfo{podman, docker.Info{Runtimes: map[string]json.RawMessage{"nvidia": nil}}}, file("nvidia1"), "GPU-9", "[]", "channel0 nvidia1", true},
		{"AMD", RuntimeInfo{podman, docker.Info{}}, file("renderD128"), "amd-0", "[]", "channel0 renderD128", false},
		{"nothing", RuntimeInfo{podman, docker.Info{}}, file("nvidia1"), "GPU-9", "[]", "channel0 nvidia1", true},
	} {
		var config docker.ContainerConfig
		missing := AddDevices(&config, c.by, Devices{IDs: []string{c.id}, Granted: []string{c.file}, Files: []string{c.file, file("channel0")}})
		var named []string
		for _, d := range config.HostConfig.Devices {
			if strings.HasPrefix(d.PathOnHost, dir) {
				named = append(named, filepath.Base(d.PathInContainer))
			}
		}
		if got := fmt.Sprint(config.HostConfig.DeviceRequests); got != c.requests || strings.Join(named, " ") != c.files || (missing != "") != c.isMissing {
			t.Errorf("%s: the container has the device requests %s, files %v and missing %q; want %s, %s and missing: %v",
				c.name, got, named, missing, c.requests, c.files, c.isMissing)
		}
	}
}

func TestDevCharSymlinksAreCreatedOnlyForCharDevices(t *testing.T) {
	dir := t.TempDir()
	for _, file := range []string{"/dev/null", "/dev/null", "/dev/no-such", "/dev", dir} {
		createDevCharSymlink(dir, file)
	}
	names, err := os.ReadDir(dir)
	if err != nil || len(names) != 1 || names[0].Name() != "1:3" {
		t.Errorf("the symlink directory contains %v (error %v), want only 1:3", names, err)
	}
	if to, err := os.Readlink(filepath.Join(dir, "1:3")); to != "/dev/null" {
		t.Errorf("Readlink(1:3) = %q, %v; want /dev/null", to, err)
	}
}
