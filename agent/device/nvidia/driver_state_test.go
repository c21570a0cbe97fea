package nvidia

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// host is a directory that mimics the root file system of a GPU host. The file contents match
// driver 575, as quoted in public bug reports (NVIDIA/open-gpu-kernel-modules, NVIDIA/enroot#106).
type host struct {
	t    *testing.T
	root string
	ran  []string
	load func() // load simulates the effect of loading the kernel modules.
}

func (h *host) write(path, text string) {
	h.t.Helper()
	path = filepath.Join(h.root, path)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
		h.t.Fatal(err)
	}
}

// newHost returns a host with one GPU on the PCI bus for each element of bound. The element names
// the kernel driver that the GPU is bound to, or is empty.
func newHost(t *testing.T, bound ...string) *host {
	h := &host{t: t, root: t.TempDir(), load: func() {}}
	for i, driver := range bound {
		dir := fmt.Sprintf("sys/bus/pci/devices/0000:%02x:00.0/", 0x17+i)
		h.write(dir+"vendor", "0x10de\n")
		h.write(dir+"class", "0x030200\n")
		if driver != "" {
			if err := os.Symlink("../../../../bus/pci/drivers/"+driver, filepath.Join(h.root, dir, "driver")); err != nil {
				t.Fatal(err)
			}
		}
	}
	h.write("sys/bus/pci/devices/0000:05:00.0/vendor", "0x10de\n") // This PCI device is an NVSwitch.
	h.write("sys/bus/pci/devices/0000:05:00.0/class", "0x068000\n")
	return h
}

// loaded writes the files that exist once the driver's modules are loaded. The uvm argument is the
// major number assigned to nvidia-uvm.
func (h *host) loaded(uvm int) {
	h.write("sys/module/nvidia/version", "575.51.03\n")
	h.write("proc/devices", fmt.Sprintf("Character devices:\n  1 mem\n195 nvidia\n195 nvidiactl\n%d nvidia-uvm\n239 nvidia-caps\n238 nvidia-caps-imex-channels\n\nBlock devices:\n259 blkext\n", uvm))
	h.write("proc/driver/nvidia/params", "ModifyDeviceFiles: 1\nDeviceFileUID: 0\nDeviceFileGID: 0\nDeviceFileMode: 438\n")
	h.write("proc/driver/nvidia/gpus/0000:17:00.0/information", "Model: \t\t NVIDIA GB200\nGPU UUID: \t GPU-11111111-2222-3333-4444-555555555555\nDevice Minor: \t 0\nGPU Excluded:\t No\n")
	h.write("proc/driver/nvidia/gpus/0000:18:00.0/information", "Model: \t\t NVIDIA H100 80GB HBM3\nGPU UUID: \t GPU-????????-????-????-????-????????????\nDevice Minor: \t 1\nGPU Excluded:\t No\n")
	h.write("proc/driver/nvidia/capabilities/mig/config", "DeviceFileMinor: 1\nDeviceFileMode: 256\nDeviceFileModify: 1\n")
}

func (h *host) preparer() *driverSetup {
	return &driverSetup{root: h.root, isRoot: true, run: func(_ context.Context, program string, args ...string) error {
		h.ran = append(h.ran, strings.Join(append([]string{filepath.Base(program)}, args...), " "))
		h.load()
		return nil
	}}
}

// files lists the device files with their numbers and modes.
func (h *host) files() string {
	var out []string
	for _, f := range requiredDeviceFiles(h.root, listPCIGPUs(h.root), readCharDeviceMajors(h.root)) {
		st, err := os.Stat(filepath.Join(h.root, f.Path))
		if err == nil && f.exists(h.root) {
			out = append(out, fmt.Sprintf("%s %d:%d %o", strings.TrimPrefix(f.Path, "/dev/"), f.Major, f.Minor, st.Mode().Perm()))
		}
	}
	return strings.Join(out, "\n")
}

func needsMknod(t *testing.T) {
	t.Helper()
	probe := DeviceFile{Path: "/probe", Major: 1, Minor: 3, mode: 0o600}
	if err := probe.create(t.TempDir()); err != nil {
		t.Skipf("device files can be made by root alone: %v", err)
	}
}

const allFiles = `nvidiactl 195:255 666
nvidia0 195:0 666
nvidia1 195:1 666
nvidia-uvm 236:0 666
nvidia-uvm-tools 236:1 666
nvidia-caps-imex-channels/channel0 238:0 666
nvidia-caps/nvidia-cap1 239:1 400`

// TestDriverSetupLoadsModulesAndCreatesDeviceFiles prepares a freshly booted host. EnsureReady must
// use nvidia-modprobe if it is installed, and modprobe otherwise.
func TestDriverSetupLoadsModulesAndCreatesDeviceFiles(t *testing.T) {
	needsMknod(t)
	for program, want := range map[string]string{"usr/bin/nvidia-modprobe": "[nvidia-modprobe -u -c 0]", "sbin/modprobe": "[modprobe nvidia modprobe nvidia-uvm]"} {
		h := newHost(t, "", "")
		h.write(program, "#!/bin/sh\n")
		h.load = func() { h.loaded(236) }
		if err := h.preparer().EnsureReady(context.Background()); err != nil {
			t.Errorf("%s: %v", program, err)
		}
		if got := fmt.Sprint(h.ran); got != want {
			t.Errorf("ran %s, want %s", got, want)
		}
		if got := h.files(); got != allFiles {
			t.Errorf("%s:\n%s\nwant\n%s", program, got, allFiles)
		}
		if s := ReadDriverState(h.root); s.CheckReady() != nil || !s.IMEX || s.Version != "575.51.03" || s.GPUs[0].UUID == "" || s.GPUs[1].UUID != "" {
			t.Errorf("%+v, %v", s, s.CheckReady())
		}
		if h.ran = nil; h.preparer().EnsureReady(context.Background()) != nil || h.ran != nil {
			t.Errorf("a host that lacks nothing is prepared: %v", h.ran)
		}
		h.load = func() {}
		h.loaded(511) // After a reload, nvidia-uvm has a new major number and stale device files.
		if err := h.preparer().EnsureReady(context.Background()); err != nil || !strings.Contains(h.files(), "nvidia-uvm 511:0 666\nnvidia-uvm-tools 511:1 666") {
			t.Errorf("%v\n%s", err, h.files())
		}
	}
}

func TestDriverSetupSkipsUnmanagedGPUsAndFiles(t *testing.T) {
	for name, h := range map[string]*host{"no GPU": newHost(t), "lent to virtual machines": newHost(t, "vfio-pci", "vfio-pci")} {
		if err := h.preparer().EnsureReady(context.Background()); err != nil || h.ran != nil {
			t.Errorf("%s: %v, ran %v", name, err, h.ran)
		}
	}
	h := newHost(t, "nouveau")
	if err := h.preparer().EnsureReady(context.Background()); err == nil || !strings.Contains(err.Error(), "the GPU uses the nouveau driver") || h.ran != nil {
		t.Errorf("beside nouveau: %v, ran %v", err, h.ran)
	}
	h = newHost(t, "")
	h.write("sbin/modprobe", "#!/bin/sh\n")
	for p := h.preparer(); p.failedAttempts < maxSetupAttempts; {
		if err := p.EnsureReady(context.Background()); err == nil {
			t.Fatal("a driver that does not come is there")
		}
	}
	h = newHost(t, "nvidia", "nvidia", "nvidia") // Simulate a container that has access to two of three GPUs.
	h.loaded(236)
	if got := len(ReadDriverState(h.root).UsableGPUs()); got != 2 {
		t.Errorf("%d GPUs, want the two that the driver tells of", got)
	}
	h.write("proc/driver/nvidia/gpus/0000:17:00.0/information", "Model: NVIDIA H100 80GB HBM3\n")
	for _, f := range ReadDriverState(h.root).MissingFiles {
		if strings.Contains(f.Path, "imex") {
			t.Errorf("%s is made for a host that shares no memory with others", f.Path)
		}
	}
	h.write("proc/driver/nvidia/params", "ModifyDeviceFiles: 0\n")
	if err := h.preparer().EnsureReady(context.Background()); err != nil || h.ran != nil || h.files() != "" {
		t.Errorf("files are the operator's to make: %v, ran %v, made %s", err, h.ran, h.files())
	}
}

func TestNVSwitchesAreDetectedByPCIDeviceClass(t *testing.T) {
	h := newHost(t, "nvidia")
	if !HasNVSwitches(h.root) || HasNVSwitches(t.TempDir()) {
		t.Error("NVSwitches are known by the class of their devices")
	}
	h.write("proc/driver/nvidia/params", "NvLinkDisable: 1\n")
	if HasNVSwitches(h.root) {
		t.Error("NVLink is off: nobody waits for the switches")
	}
}

func TestDriverSetupErrorsStateProblemAndRemedy(t *testing.T) {
	h := newHost(t, "", "")
	p := h.preparer()
	p.isRoot = false
	want := func(text string) {
		t.Helper()
		if err := p.EnsureReady(context.Background()); err == nil || err.Error() != text {
			t.Errorf("%v\nwant %s", err, text)
		}
	}
	want("the NVIDIA driver is not loaded; " + modprobeHint)
	h.loaded(236)
	want("the device file /dev/nvidiactl is missing, along with 6 more; " + modprobeHint)
	h.write("proc/devices", "Character devices:\n195 nvidia\n")
	want("the kernel module nvidia-uvm, which CUDA requires, is not loaded; " + modprobeHint)
	if h.ran != nil {
		t.Errorf("one who is not root has run %v", h.ran)
	}
	needsMknod(t)
	p.isRoot = true
	want("the kernel module nvidia-uvm, which CUDA requires, is not loaded; " + modprobeHint + " (neither nvidia-modprobe nor modprobe is installed)")
}
