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

// fakeGPUHost is a directory that mimics the root file system of a GPU host. The file contents
// match driver 575, as quoted in public bug reports (NVIDIA/open-gpu-kernel-modules,
// NVIDIA/enroot#106).
type fakeGPUHost struct {
	t    *testing.T
	root string
	ran  []string
	load func() // load simulates the effect of loading the kernel modules.
}

func (h *fakeGPUHost) writeFile(path, text string) {
	h.t.Helper()
	path = filepath.Join(h.root, path)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
		h.t.Fatal(err)
	}
}

// newFakeGPUHost returns a host with one GPU on the PCI bus for each element of bound. The element
// names the kernel driver that the GPU is bound to, or is empty.
func newFakeGPUHost(t *testing.T, bound ...string) *fakeGPUHost {
	h := &fakeGPUHost{t: t, root: t.TempDir(), load: func() {}}
	for i, driver := range bound {
		dir := fmt.Sprintf("sys/bus/pci/devices/0000:%02x:00.0/", 0x17+i)
		h.writeFile(dir+"vendor", "0x10de\n")
		h.writeFile(dir+"class", "0x030200\n")
		if driver != "" {
			if err := os.Symlink("../../../../bus/pci/drivers/"+driver, filepath.Join(h.root, dir, "driver")); err != nil {
				t.Fatal(err)
			}
		}
	}
	h.writeFile("sys/bus/pci/devices/0000:05:00.0/vendor", "0x10de\n") // This PCI device is an NVSwitch.
	h.writeFile("sys/bus/pci/devices/0000:05:00.0/class", "0x068000\n")
	return h
}

// markDriverLoaded writes the files that exist once the driver's modules are loaded. The uvm
// argument is the major number assigned to nvidia-uvm.
func (h *fakeGPUHost) markDriverLoaded(uvm int) {
	h.writeFile("sys/module/nvidia/version", "575.51.03\n")
	h.writeFile("proc/devices", fmt.Sprintf("Character devices:\n  1 mem\n195 nvidia\n195 nvidiactl\n%d nvidia-uvm\n239 nvidia-caps\n238 nvidia-caps-imex-channels\n\nBlock devices:\n259 blkext\n", uvm))
	h.writeFile("proc/driver/nvidia/params", "ModifyDeviceFiles: 1\nDeviceFileUID: 0\nDeviceFileGID: 0\nDeviceFileMode: 438\n")
	h.writeFile("proc/driver/nvidia/gpus/0000:17:00.0/information", "Model: \t\t NVIDIA GB200\nGPU UUID: \t GPU-11111111-2222-3333-4444-555555555555\nDevice Minor: \t 0\nGPU Excluded:\t No\n")
	h.writeFile("proc/driver/nvidia/gpus/0000:18:00.0/information", "Model: \t\t NVIDIA H100 80GB HBM3\nGPU UUID: \t GPU-????????-????-????-????-????????????\nDevice Minor: \t 1\nGPU Excluded:\t No\n")
	h.writeFile("proc/driver/nvidia/capabilities/mig/config", "DeviceFileMinor: 1\nDeviceFileMode: 256\nDeviceFileModify: 1\n")
}

func (h *fakeGPUHost) newDriverSetup() *driverSetup {
	return &driverSetup{root: h.root, isRoot: true, run: func(_ context.Context, program string, args ...string) error {
		h.ran = append(h.ran, strings.Join(append([]string{filepath.Base(program)}, args...), " "))
		h.load()
		return nil
	}}
}

// listDeviceFiles lists the device files with their numbers and modes.
func (h *fakeGPUHost) listDeviceFiles() string {
	var out []string
	for _, f := range requiredDeviceFiles(h.root, listPCIGPUs(h.root), readCharDeviceMajors(h.root)) {
		st, err := os.Stat(filepath.Join(h.root, f.Path))
		if err == nil && f.exists(h.root) {
			out = append(out, fmt.Sprintf("%s %d:%d %o", strings.TrimPrefix(f.Path, "/dev/"), f.Major, f.Minor, st.Mode().Perm()))
		}
	}
	return strings.Join(out, "\n")
}

func requireMknod(t *testing.T) {
	t.Helper()
	probe := DeviceFile{Path: "/probe", Major: 1, Minor: 3, mode: 0o600}
	if err := probe.create(t.TempDir()); err != nil {
		t.Skipf("device files can be made by root alone: %v", err)
	}
}

const allDeviceFiles = `nvidiactl 195:255 666
nvidia0 195:0 666
nvidia1 195:1 666
nvidia-uvm 236:0 666
nvidia-uvm-tools 236:1 666
nvidia-caps-imex-channels/channel0 238:0 666
nvidia-caps/nvidia-cap1 239:1 400`

// TestDriverSetupLoadsModulesAndCreatesDeviceFiles prepares a freshly booted host. EnsureReady must
// use nvidia-modprobe if it is installed, and modprobe otherwise.
func TestDriverSetupLoadsModulesAndCreatesDeviceFiles(t *testing.T) {
	requireMknod(t)
	for program, want := range map[string]string{"usr/bin/nvidia-modprobe": "[nvidia-modprobe -u -c 0]", "sbin/modprobe": "[modprobe nvidia modprobe nvidia-uvm]"} {
		h := newFakeGPUHost(t, "", "")
		h.writeFile(program, "#!/bin/sh\n")
		h.load = func() { h.markDriverLoaded(236) }
		if err := h.newDriverSetup().EnsureReady(context.Background()); err != nil {
			t.Errorf("EnsureReady() with %s failed: %v", program, err)
		}
		if got := fmt.Sprint(h.ran); got != want {
			t.Errorf("EnsureReady() ran the commands %s, want %s", got, want)
		}
		if got := h.listDeviceFiles(); got != allDeviceFiles {
			t.Errorf("EnsureReady() with %s created the device files\n%s\nwant\n%s", program, got, allDeviceFiles)
		}
		if s := ReadDriverState(h.root); s.CheckReady() != nil || !s.IMEX || s.Version != "575.51.03" || s.GPUs[0].UUID == "" || s.GPUs[1].UUID != "" {
			t.Errorf("ReadDriverState() = %+v (CheckReady: %v), want a ready driver 575.51.03 with IMEX and a UUID only for GPU 0",
				s, s.CheckReady())
		}
		if h.ran = nil; h.newDriverSetup().EnsureReady(context.Background()) != nil || h.ran != nil {
			t.Errorf("EnsureReady() on a ready host failed or ran %v, want no commands", h.ran)
		}
		h.load = func() {}
		h.markDriverLoaded(511) // After a reload, nvidia-uvm has a new major number and stale device files.
		if err := h.newDriverSetup().EnsureReady(context.Background()); err != nil || !strings.Contains(h.listDeviceFiles(), "nvidia-uvm 511:0 666\nnvidia-uvm-tools 511:1 666") {
			t.Errorf("EnsureReady() returned %v and left the device files\n%s\nwant nvidia-uvm with the new major number 511",
				err, h.listDeviceFiles())
		}
	}
}

func TestDriverSetupSkipsUnmanagedGPUsAndFiles(t *testing.T) {
	for name, h := range map[string]*fakeGPUHost{"no GPU": newFakeGPUHost(t), "lent to virtual machines": newFakeGPUHost(t, "vfio-pci", "vfio-pci")} {
		if err := h.newDriverSetup().EnsureReady(context.Background()); err != nil || h.ran != nil {
			t.Errorf("%s: EnsureReady() returned %v and ran %v, want success without commands", name, err, h.ran)
		}
	}
	h := newFakeGPUHost(t, "nouveau")
	if err := h.newDriverSetup().EnsureReady(context.Background()); err == nil || !strings.Contains(err.Error(), "the GPU uses the nouveau driver") || h.ran != nil {
		t.Errorf("EnsureReady() with nouveau returned %v and ran %v, want an error that names nouveau and no commands", err, h.ran)
	}
	h = newFakeGPUHost(t, "")
	h.writeFile("sbin/modprobe", "#!/bin/sh\n")
	for p := h.newDriverSetup(); p.failedAttempts < maxSetupAttempts; {
		if err := p.EnsureReady(context.Background()); err == nil {
			t.Fatal("EnsureReady() succeeded although the driver never loaded, want an error")
		}
	}
	h = newFakeGPUHost(t, "nvidia", "nvidia", "nvidia") // Simulate a container that has access to two of three GPUs.
	h.markDriverLoaded(236)
	if got := len(ReadDriverState(h.root).UsableGPUs()); got != 2 {
		t.Errorf("UsableGPUs() returned %d GPUs, want the 2 that the driver lists", got)
	}
	h.writeFile("proc/driver/nvidia/gpus/0000:17:00.0/information", "Model: NVIDIA H100 80GB HBM3\n")
	for _, f := range ReadDriverState(h.root).MissingFiles {
		if strings.Contains(f.Path, "imex") {
			t.Errorf("MissingFiles includes %s on a host without IMEX, want no IMEX files", f.Path)
		}
	}
	h.writeFile("proc/driver/nvidia/params", "ModifyDeviceFiles: 0\n")
	if err := h.newDriverSetup().EnsureReady(context.Background()); err != nil || h.ran != nil || h.listDeviceFiles() != "" {
		t.Errorf("EnsureReady() returned %v, ran %v and created %q; want it to leave the device files to the operator",
			err, h.ran, h.listDeviceFiles())
	}
}

func TestNVSwitchesAreDetectedByPCIDeviceClass(t *testing.T) {
	h := newFakeGPUHost(t, "nvidia")
	if !HasNVSwitches(h.root) || HasNVSwitches(t.TempDir()) {
		t.Error("HasNVSwitches() is wrong for one of two hosts, want true only with a PCI device of the NVSwitch class")
	}
	h.writeFile("proc/driver/nvidia/params", "NvLinkDisable: 1\n")
	if HasNVSwitches(h.root) {
		t.Error("HasNVSwitches() = true with NVLink disabled, want false")
	}
}

func TestDriverSetupErrorsStateProblemAndRemedy(t *testing.T) {
	h := newFakeGPUHost(t, "", "")
	p := h.newDriverSetup()
	p.isRoot = false
	checkSetupError := func(text string) {
		t.Helper()
		if err := p.EnsureReady(context.Background()); err == nil || err.Error() != text {
			t.Errorf("EnsureReady() returned %v\nwant %s", err, text)
		}
	}
	checkSetupError("the NVIDIA driver is not loaded; " + modprobeHint)
	h.markDriverLoaded(236)
	checkSetupError("the device file /dev/nvidiactl is missing, along with 6 more; " + modprobeHint)
	h.writeFile("proc/devices", "Character devices:\n195 nvidia\n")
	checkSetupError("the kernel module nvidia-uvm, which CUDA requires, is not loaded; " + modprobeHint)
	if h.ran != nil {
		t.Errorf("EnsureReady() without root ran %v, want no commands", h.ran)
	}
	requireMknod(t)
	p.isRoot = true
	checkSetupError("the kernel module nvidia-uvm, which CUDA requires, is not loaded; " + modprobeHint + " (neither nvidia-modprobe nor modprobe is installed)")
}
