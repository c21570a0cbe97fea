//go:build cgo && linux

package nvidia

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxa100"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxh100"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/server"

	pb "llmos/proto/llmos/v1"
)

// requestDevices sends the given number of device requests to serveNVML, as the agent would, and
// returns the responses.
func requestDevices(t *testing.T, lib nvml.Interface, sysfs string, questions int) []childResponse {
	t.Helper()
	return sendNVMLRequests(t, lib, sysfs, questions, false)
}

// sendNVMLRequests is like requestDevices, but requests device usage instead of the device list if
// use is true.
func sendNVMLRequests(t *testing.T, lib nvml.Interface, sysfs string, questions int, use bool) []childResponse {
	t.Helper()
	var in, out bytes.Buffer
	for i := range questions {
		if err := writeFrame(&in, childRequest{ID: uint64(i + 1), Usage: use}); err != nil {
			t.Fatal(err)
		}
	}
	if code := serveNVML(&in, &out, lib, sysfs); code != 0 {
		t.Fatalf("serveNVML() returned the exit code %d, want 0", code)
	}
	answers := make([]childResponse, questions)
	for i := range answers {
		if err := readFrame(&out, &answers[i]); err != nil {
			t.Fatal(err)
		}
		if err := answers[i].validate(uint64(i + 1)); err != nil {
			t.Fatal(err)
		}
	}
	return answers
}

func TestNVMLHelperListsAllEightGPUsOfMockDGX(t *testing.T) {
	for model, lib := range map[string]nvml.Interface{"Mock-A100-40GB": dgxa100.New(), "H100-80GB": dgxh100.New()} {
		a := requestDevices(t, lib, t.TempDir(), 1)[0]
		devices := a.toDevices()
		if len(devices) != 8 || a.Driver == "" {
			t.Fatalf("%s: the NVML helper listed %d devices and driver %q, want 8 and a version", model, len(devices), a.Driver)
		}
		for i, d := range devices {
			if d.Model != model || d.Id == "" || d.MemoryBytes < 40<<30 || d.Index != int32(i) || d.Vendor != "nvidia" ||
				d.Kind != "gpu" || d.NumaNode != -1 || d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
				t.Errorf("%s: device %d is %v, want a healthy NVIDIA GPU of that model and index with at least 40 GiB", model, i, d)
			}
			if d.Path != fmt.Sprintf("/dev/nvidia%d", i) {
				t.Errorf("%s: device %d has the path %q, want /dev/nvidia%[2]d", model, i, d.Path)
			}
		}
	}
}

func mockGPU(t *testing.T, lib *server.Server, i int) *mock.Device {
	t.Helper()
	d, ok := lib.Devices[i].(*server.Device)
	if !ok {
		t.Fatalf("device %d of the mock library is a %T, want *server.Device", i, lib.Devices[i])
	}
	return &d.Device
}

func TestNVMLHelperReportsOnlyLostGPUAsFailed(t *testing.T) {
	lib := dgxh100.New()
	calls := 0
	mockGPU(t, lib, 3).GetMemoryInfoFunc = func() (nvml.Memory, nvml.Return) {
		if calls++; calls > 1 {
			return nvml.Memory{}, nvml.ERROR_GPU_IS_LOST
		}
		return nvml.Memory{Total: 80 << 30}, nvml.SUCCESS
	}
	answers := requestDevices(t, lib, t.TempDir(), 2)
	first, second := answers[0].toDevices(), answers[1].toDevices()
	if len(second) != 8 || second[3].Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || second[3].Id != first[3].Id {
		t.Fatalf("the lost device 3 is %v, want it failed with its earlier ID", second[3])
	}
	if want := "cannot read the memory size of device 3: "; !strings.HasPrefix(second[3].Reason, want) {
		t.Errorf("the lost device has the reason %q, want the prefix %q", second[3].Reason, want)
	}
	if second[4].Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		t.Errorf("device 4 is %v, want it healthy", second[4])
	}
}

func TestNVMLHelperToleratesMissingLibraryFunctions(t *testing.T) {
	lib := dgxh100.New()
	mockGPU(t, lib, 0).GetMinorNumberFunc = nil // The mock panics when a nil function is called.
	mockGPU(t, lib, 0).GetPciInfoFunc = nil
	mockGPU(t, lib, 1).GetMigModeFunc = func() (int, int, nvml.Return) {
		return nvml.DEVICE_MIG_ENABLE, nvml.DEVICE_MIG_ENABLE, nvml.SUCCESS
	}
	a := requestDevices(t, lib, t.TempDir(), 1)[0]
	if len(a.Devices) != 8 || a.Devices[0].Minor != -1 || a.Devices[0].Failed != "" {
		t.Errorf("device 0 is %+v among %d devices, want it healthy with minor -1 among 8", a.Devices[0], len(a.Devices))
	}
	if a.Devices[1].Failed == "" {
		t.Error("a MIG-enabled GPU whose slices cannot be counted is listed as usable, want it failed")
	}
	lib.DeviceGetCountFunc = nil
	if a := requestDevices(t, lib, t.TempDir(), 1)[0]; a.Error == "" || a.NoDriver {
		t.Errorf("the NVML response without a device count function is %+v, want an error", a)
	}
}

func TestNVMLHelperDoesNotCallLibraryAfterFailedInit(t *testing.T) {
	for _, c := range []struct {
		ret    nvml.Return
		absent bool
	}{{nvml.ERROR_LIBRARY_NOT_FOUND, true}, {nvml.ERROR_DRIVER_NOT_LOADED, true}, {nvml.ERROR_UNKNOWN, false}} {
		lib := &mock.Interface{InitFunc: func() nvml.Return { return c.ret }} // The mock panics on any call that the test does not define.
		lib.DeviceGetCountFunc = func() (int, nvml.Return) {
			t.Error("the NVML helper called DeviceGetCount after Init failed, want no call")
			return 0, nvml.SUCCESS
		}
		lib.ShutdownFunc = func() nvml.Return {
			t.Error("the NVML helper called Shutdown after Init failed, want no call")
			return nvml.SUCCESS
		}
		a := requestDevices(t, lib, t.TempDir(), 1)[0]
		if a.NoDriver != c.absent || (a.Error == "") != c.absent {
			t.Errorf("the NVML response after Init returned %v is %+v, want NoDriver = %v and an error otherwise", c.ret, a, c.absent)
		}
	}
}

func TestGPUNUMANodeIsReadFromSysfsByBusID(t *testing.T) {
	sysfs := t.TempDir()
	dir := filepath.Join(sysfs, "bus/pci/devices/0000:17:00.0")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "numa_node"), []byte("1\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	lib := dgxh100.New()
	mockGPU(t, lib, 0).GetPciInfoFunc = func() (nvml.PciInfo, nvml.Return) {
		var pci nvml.PciInfo
		for i, c := range "00000000:17:00.0" {
			pci.BusId[i] = int8(c)
		}
		return pci, nvml.SUCCESS
	}
	d := requestDevices(t, lib, sysfs, 1)[0].toDevices()[0]
	if d.BusId != "0000:17:00.0" || d.NumaNode != 1 {
		t.Errorf("the GPU has bus ID %q and NUMA node %d, want 0000:17:00.0 and 1", d.BusId, d.NumaNode)
	}
}

// TestRealNVMLReturnsDataOrReportsMissingDriver queries this host's real NVML library, if there is one. The
// query must return data or report that there is no driver, and must never crash the process.
func TestRealNVMLReturnsDataOrReportsMissingDriver(t *testing.T) {
	a := requestDevices(t, nvml.New(), "/sys", 1)[0]
	if a.NoDriver && (a.Error != "" || len(a.Devices) > 0) {
		t.Errorf("the NVML response is %+v, want no error and no devices together with NoDriver", a)
	}
	u := sendNVMLRequests(t, nvml.New(), "/sys", 1, true)[0]
	if u.NoDriver != a.NoDriver {
		t.Errorf("NoDriver is %v in the device response and %v in the usage response, want them equal", a.NoDriver, u.NoDriver)
	}
	t.Logf("NVML of this host: absent=%v error=%q driver=%q devices=%d", a.NoDriver, a.Error, a.Driver, len(a.Devices))
}
