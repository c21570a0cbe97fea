//go:build cgo && linux

package nvidia

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxa100"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

// The tests in this file cover misconfigured hosts. Each problem must be reported with a remedy,
// and no unusable GPU may be offered to jobs.

// formatHealthReasons probes the devices and returns one line for each distinct pair of health and
// reason. Each line starts with one asterisk per affected device.
func (s *simulatedHost) formatHealthReasons() string {
	counts, req := map[string]int{}, []string{}
	for _, d := range s.pollDevices() {
		text := strings.ToLower(strings.TrimPrefix(d.Health.String(), "DEVICE_HEALTH_")) + ": " + d.Reason
		if counts[text]++; counts[text] == 1 {
			req = append(req, text)
		}
	}
	for i, text := range req {
		req[i] = strings.Repeat("*", counts[text]) + " " + text
	}
	return strings.Join(req, "\n")
}

func (s *simulatedHost) checkHealthReasons(want string) {
	s.t.Helper()
	if got := s.formatHealthReasons(); got != want {
		s.t.Errorf("the devices' health reasons are\n%s\nwant\n%s", got, want)
	}
}

// TestDriverUpdateMarksGPUsStaleUntilModuleReload updates the driver while the agent runs. The NVML
// child's loaded library still works, but a new task would fail. The GPUs must be stale from the
// next probe until the kernel modules are reloaded.
func TestDriverUpdateMarksGPUsStaleUntilModuleReload(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Update = true })
	s.checkHealthReasons("******** stale: " + reasonVersionMismatch)
	s.checkHealthReasons("******** stale: " + reasonVersionMismatch)
	s.updateSimState(func(x *simState) { x.Update = false })
	s.clock = s.clock.Add(maxRestartDelay)
	s.checkPolledDevices("with the new module", allGPUsHealthy)
	const mapped = "7f1c-7f1d r-xp 00000000 08:01 42 /usr/lib/x86_64-linux-gnu/libnvidia-ml.so.570.86.15"
	if mapsHaveDeletedLibrary(mapped+"\n") || !mapsHaveDeletedLibrary("a\n"+mapped+" (deleted)\nb\n") || mapsHaveDeletedLibrary("/usr/bin/llmos (deleted)\n") {
		t.Error("mapsHaveDeletedLibrary() misclassified a process map, want true only for a deleted libnvidia-ml")
	}
}

// TestIncompleteNVLinkFabricMarksGPUFailed checks that a GPU is unusable until its NVLink fabric is
// set up, because CUDA would fail with error 802.
func TestIncompleteNVLinkFabricMarksGPUFailed(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) {
		x.Fabric = map[int]int{0: nvml.GPU_FABRIC_STATE_COMPLETED, 1: nvml.GPU_FABRIC_STATE_IN_PROGRESS, 2: nvml.GPU_FABRIC_STATE_NOT_STARTED}
	})
	s.checkPolledDevices("while the fabric initializes", "0, 1 failed, 2 failed, 3, 4, 5, 6, 7")
	if reason := s.formatHealthReasons(); !strings.Contains(reason, "* failed: the GPU's NVLink fabric is not initialized; start the nvidia-fabricmanager service") {
		t.Errorf("the devices' health reasons are %q, want a GPU that failed for its uninitialized NVLink fabric", reason)
	}
	s.updateSimState(func(x *simState) { x.Fabric = nil })
	s.checkPolledDevices("without a fabric", allGPUsHealthy)
}

// TestA100FabricReadinessIsInferredFromNVLinkState covers the A100, which reports no fabric state.
// Its NVLinks stay down until the NVSwitches are set up.
func TestA100FabricReadinessIsInferredFromNVLinkState(t *testing.T) {
	root, lib, links := t.TempDir(), dgxa100.New(), nvml.FEATURE_DISABLED
	for i := range lib.Devices {
		mockGPU(t, lib, i).GetNvLinkStateFunc = func(int) (nvml.EnableState, nvml.Return) { return links, nvml.SUCCESS }
	}
	checkReason := func(what, reason string) {
		t.Helper()
		if d := requestDevices(t, lib, filepath.Join(root, "sys"), 1)[0].toDevices()[0]; d.Reason != reason {
			t.Errorf("%s: the first GPU is %v, want the reason %q", what, d, reason)
		}
	}
	checkReason("links are down and there are no switches", "")
	dir := filepath.Join(root, "sys/bus/pci/devices/0000:05:00.0")
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(filepath.Join(dir, "vendor"), []byte("0x10de\n"), 0o644),
		os.WriteFile(filepath.Join(dir, "class"), []byte("0x068000\n"), 0o644)); err != nil {
		t.Fatal(err)
	}
	checkReason("switches that nobody has set up", reasonFabricNotReady)
	links = nvml.FEATURE_ENABLED
	checkReason("when they are", "")
}

func TestDisabledGPUPersistenceModeIsReported(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Lazy = true })
	if reason := s.formatHealthReasons(); !strings.HasPrefix(reason, "******** ok: persistence mode is off") || !strings.HasSuffix(reason, "nvidia-smi -pm 1") {
		t.Errorf("the devices' health reasons are %q, want 8 healthy GPUs with a hint to enable persistence mode", reason)
	}
}

func TestPendingMIGModeChangeIsReported(t *testing.T) {
	lib := dgxa100.New()
	mockGPU(t, lib, 0).GetMigModeFunc = func() (int, int, nvml.Return) {
		return nvml.DEVICE_MIG_DISABLE, nvml.DEVICE_MIG_ENABLE, nvml.SUCCESS
	}
	devices := requestDevices(t, lib, t.TempDir(), 1)[0].toDevices()
	if d := devices[0]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK || !strings.HasPrefix(d.Reason, "a MIG mode change is pending until the GPU is reset; ") || devices[1].Reason != "" {
		t.Errorf("the first two GPUs are %v and %v, want a pending MIG mode change noted only on the first", devices[0], devices[1])
	}
}

func TestLostGPUIsMarkedFailedWhileOthersStayHealthy(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Lost = []int{3} })
	s.checkHealthReasons("******* ok: \n* failed: device 3: " + errorRemedies[nvml.ERROR_GPU_IS_LOST])
}

// TestGPUUnsupportedByDriverIsReportedAsFailed covers a host with two GPU generations whose driver
// has dropped support for the older one. The older GPU must be listed as failed under its own
// model, and the newer GPU must stay usable.
func TestGPUUnsupportedByDriverIsReportedAsFailed(t *testing.T) {
	s := newSimulatedHost(t)
	s.nv.driver.readState = func() DriverState {
		return DriverState{Version: "580.1", UVM: true, GPUs: []PCIGPU{{BusID: "0000:17:00.0", BoundDriver: "nvidia", KnownToDriver: true, Minor: -1}, {BusID: "0000:65:00.0", Name: "Tesla V100-SXM2-32GB", Minor: -1}}}
	}
	devices := s.nv.driver.reconcileDevices([]*pb.Device{{Id: "GPU-new", BusId: "0000:17:00.0", Model: "H100-80GB", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}}, "590.1")
	if len(devices) != 2 || devices[0].Reason != "" || devices[1].Id != "nvidia-0000:65:00.0" || devices[1].Model != "V100" ||
		devices[1].Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || !strings.Contains(devices[1].Reason, "driver 590.1 does not list it; check that the driver supports this GPU generation; for the cause, run: dmesg | grep NVRM") {
		t.Errorf("reconcileDevices() = %v, want the new GPU healthy and the V100 failed as unsupported by the driver", devices)
	}
}

// TestInventoryMixesMIGSlicesAndWholeGPUs covers a host on which one GPU has MIG slices, one is in
// MIG mode without slices and counts as failed, and the rest are whole.
func TestInventoryMixesMIGSlicesAndWholeGPUs(t *testing.T) {
	s := newSimulatedHost(t)
	s.updateSimState(func(x *simState) { x.Slices = map[int][]string{1: {"MIG-a 3g.20gb", "MIG-b 3g.20gb"}, 2: {}} })
	s.checkPolledDevices("after MIG partitioning", "0, MIG-a at 1, MIG-b at 1, 2 failed, 3, 4, 5, 6, 7")
	if reason := s.formatHealthReasons(); !strings.Contains(reason, "* failed: "+reasonNoMIGDevices) {
		t.Errorf("the devices' health reasons are %q, want a GPU that failed with %q", reason, reasonNoMIGDevices)
	}
}

// TestGPUsAreListedBeforeDriverLoads checks that GPUs on the PCI bus are listed with a remedy while
// the driver is not loaded, and are probed normally once it loads.
func TestGPUsAreListedBeforeDriverLoads(t *testing.T) {
	r := newProberHarness(t, "late")
	state := DriverState{GPUs: []PCIGPU{{BusID: "0000:17:00.0", Minor: -1}, {BusID: "0000:18:00.0", Minor: -1, BoundDriver: "vfio-pci"}}}
	r.driver.readState = func() DriverState { return state }
	w := device.NewPoller("n-1", []device.Prober{r}, slog.New(slog.DiscardHandler))
	checkOnlyDevice := func(id, reason string) {
		t.Helper()
		devices := w.Poll(context.Background()).Devices
		if len(devices) != 1 || devices[0].Id != id || !strings.HasPrefix(devices[0].Reason, reason) || (reason == "") != (devices[0].Health == pb.DeviceHealth_DEVICE_HEALTH_OK) {
			t.Errorf("Poll() returned the devices %v, want only %s with the reason %q", devices, id, reason)
		}
	}
	checkOnlyDevice("nvidia-0000:17:00.0", "the NVIDIA driver is not loaded; start the agent as root, or run as root: nvidia-modprobe")
	state = DriverState{}
	r.createFlagFile(t)
	r.clock = r.clock.Add(driverRetryInterval)
	checkOnlyDevice("GPU-1", "")
	r.removeFlagFile(t)
	checkOnlyDevice("GPU-1", reasonDriverGone)
}

// TestGPUWithMissingDeviceFileIsReported checks that a missing device file is reported even if NVML
// considers the GPU healthy, because CUDA could not open that GPU.
func TestGPUWithMissingDeviceFileIsReported(t *testing.T) {
	k := kernelDriver{readState: func() DriverState {
		return DriverState{Version: "580.1", UVM: true, GPUs: []PCIGPU{{BusID: "a"}, {BusID: "b"}}, MissingFiles: []DeviceFile{{Path: "/dev/nvidia1"}}}
	}}
	ok := pb.DeviceHealth_DEVICE_HEALTH_OK
	devices := k.reconcileDevices([]*pb.Device{{Id: "0", Path: "/dev/nvidia0", BusId: "a", Health: ok}, {Id: "1", Path: "/dev/nvidia1", BusId: "b", Health: ok}}, "580.1")
	if len(devices) != 2 || devices[0].Health != ok || !strings.HasPrefix(devices[1].Reason, "the device file /dev/nvidia1 is missing; start the agent as root, or run as root: nvidia-modprobe") {
		t.Errorf("reconcileDevices() = %v, want GPU 0 healthy and GPU 1 with a missing device file", devices)
	}
}

func TestDeletedDeviceFileIsRecreatedOnNextProbe(t *testing.T) {
	r := newProberHarness(t, "good")
	state := DriverState{Version: "580.1", UVM: true, GPUs: []PCIGPU{{BusID: "a"}}}
	r.driver.readState = func() DriverState { return state }
	r.driver.prepare = func(context.Context) error { state.MissingFiles = nil; return nil }
	r.checkDeviceCount(t, 1)
	state.MissingFiles = []DeviceFile{{Path: "/dev/nvidia-uvm"}}
	if d := r.firstDevice(t); d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		t.Errorf("the GPU is %v, want it healthy", d)
	}
	r.driver.prepare = func(context.Context) error { return state.CheckReady() } // The agent lacks permission to create the file.
	state.MissingFiles = []DeviceFile{{Path: "/dev/nvidia-uvm"}}
	if d := r.firstDevice(t); d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || !strings.HasPrefix(d.Reason, "the device file /dev/nvidia-uvm is missing; ") {
		t.Errorf("the GPU is %v, want it failed because /dev/nvidia-uvm is missing", d)
	}
}

// TestPollingGPUEventsDuringProbeDoesNotFail checks that Events does not report an error merely because
// the NVML child is busy reading the GPUs.
func TestPollingGPUEventsDuringProbeDoesNotFail(t *testing.T) {
	r := newProberHarness(t, "good")
	if err := r.lock(context.Background()); err != nil {
		t.Fatal(err)
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := r.Events(ended); err == nil {
		t.Error("Events() succeeded while the helper process was busy outside a probe, want an error")
	}
	r.initializing.Store(true)
	if events, err := r.Events(ended); err != nil || events != nil {
		t.Errorf("Events() during a probe = %v, %v; want nil, nil", events, err)
	}
}

func (r *proberHarness) firstDevice(t *testing.T) *pb.Device {
	t.Helper()
	devices, err := r.Probe(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	return devices[0]
}
