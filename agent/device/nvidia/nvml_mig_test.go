//go:build cgo && linux

package nvidia

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxh100"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/server"

	"llmos/agent/device"
	pb "llmos/proto/llmos/v1"
)

// newMockMIGSlice returns a mock NVML device that represents a MIG slice.
func newMockMIGSlice(uuid, name string, mib uint64) *mock.Device {
	return &mock.Device{
		GetUUIDFunc:       func() (string, nvml.Return) { return uuid, nvml.SUCCESS },
		GetNameFunc:       func() (string, nvml.Return) { return name, nvml.SUCCESS },
		GetMemoryInfoFunc: func() (nvml.Memory, nvml.Return) { return nvml.Memory{Total: mib << 20}, nvml.SUCCESS },
	}
}

// enableMIG puts mock GPU i into MIG mode with the given slices. A nil element represents an unused
// MIG index.
func enableMIG(t *testing.T, lib *server.Server, i int, slices ...*mock.Device) {
	t.Helper()
	g := mockGPU(t, lib, i)
	g.GetMigModeFunc = func() (int, int, nvml.Return) {
		return nvml.DEVICE_MIG_ENABLE, nvml.DEVICE_MIG_ENABLE, nvml.SUCCESS
	}
	g.GetMaxMigDeviceCountFunc = func() (int, nvml.Return) { return 7, nvml.SUCCESS }
	g.GetMigDeviceHandleByIndexFunc = func(n int) (nvml.Device, nvml.Return) {
		if n >= len(slices) || slices[n] == nil {
			return nil, nvml.ERROR_NOT_FOUND
		}
		return slices[n], nvml.SUCCESS
	}
}

func TestMIGSlicesAreListedAsDevices(t *testing.T) {
	lib := dgxh100.New()
	whole := requestDevices(t, lib, t.TempDir(), 1)[0].toDevices()[1]
	enableMIG(t, lib, 1, newMockMIGSlice("MIG-a", "NVIDIA H100 80GB HBM3 MIG 1g.10gb", 9728), nil, newMockMIGSlice("MIG-b", "NVIDIA H100 80GB HBM3 MIG 3g.40gb", 40448),
		newMockMIGSlice("MIG-c", "NVIDIA H100 80GB HBM3", 9728))
	enableMIG(t, lib, 2)
	devices := requestDevices(t, lib, t.TempDir(), 1)[0].toDevices()
	var got []string
	for _, d := range devices[1:5] {
		got = append(got, fmt.Sprintf("%s %s %s %dMiB of %s at %s", d.Id, d.Model, d.MigProfile, d.MemoryBytes>>20, d.Parent, d.Path))
	}
	want := []string{
		"MIG-a H100-80GB 1g.10gb 9728MiB of " + whole.Id + " at /dev/nvidia1",
		"MIG-b H100-80GB 3g.40gb 40448MiB of " + whole.Id + " at /dev/nvidia1",
		"MIG-c H100-80GB  9728MiB of " + whole.Id + " at /dev/nvidia1",
	}
	if s, w := strings.Join(got[:3], "\n"), strings.Join(want, "\n"); s != w {
		t.Errorf("the first three MIG devices are\n%s\nwant\n%s", s, w)
	}
	if len(devices) != 10 || devices[1].Health != pb.DeviceHealth_DEVICE_HEALTH_OK || devices[1].Index != 1 {
		t.Errorf("the NVML helper listed %d devices with the slice %v, want 10 with a healthy slice at index 1", len(devices), devices[1])
	}
	if d := devices[3]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || !strings.Contains(d.Reason, "cannot determine the MIG profile") {
		t.Errorf("the slice without a profile is %v, want it failed with \"cannot determine the MIG profile\"", d)
	}
	if d := devices[4]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || d.Reason != reasonNoMIGDevices || d.MigProfile != "" {
		t.Errorf("the MIG-enabled GPU without slices is %v, want it failed with the reason %q", d, reasonNoMIGDevices)
	}
}

func TestMIGSlicesOfLostGPUStayListedAsFailed(t *testing.T) {
	lib := dgxh100.New()
	a := newMockMIGSlice("MIG-a", "NVIDIA H100 80GB HBM3 MIG 1g.10gb", 9728)
	enableMIG(t, lib, 0, a)
	calls := 0
	a.GetMemoryInfoFunc = func() (nvml.Memory, nvml.Return) {
		if calls++; calls > 1 {
			return nvml.Memory{}, nvml.ERROR_GPU_IS_LOST
		}
		return nvml.Memory{Total: 9728 << 20}, nvml.SUCCESS
	}
	answers := requestDevices(t, lib, t.TempDir(), 2)
	first, second := answers[0].toDevices(), answers[1].toDevices()
	if len(second) != 8 || first[0].Health != pb.DeviceHealth_DEVICE_HEALTH_OK || second[0].Id != "MIG-a" || second[0].MigProfile != "1g.10gb" ||
		second[0].Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || !strings.HasPrefix(second[0].Reason, "cannot read the memory size of MIG slice 0 of device 0: ") {
		t.Errorf("slice MIG-a is %v before and %v after its GPU was lost, want healthy and then failed", first[0], second[0])
	}
}

func TestGPUsAreGroupedIntoNVLinkIslands(t *testing.T) {
	lib := dgxh100.New()
	asked := 0
	join := func(joined func(a, b int) bool) {
		at := map[nvml.Device]int{}
		for i, d := range lib.Devices {
			at[d] = i
		}
		for i := range lib.Devices {
			mockGPU(t, lib, i).GetP2PStatusFunc = func(other nvml.Device, what nvml.GpuP2PCapsIndex) (nvml.GpuP2PStatus, nvml.Return) {
				if asked++; what != nvml.P2P_CAPS_INDEX_NVLINK {
					t.Errorf("GetP2PStatus was called for capability %v, want NVLink", what)
				}
				if joined(i, at[other]) {
					return nvml.P2P_STATUS_OK, nvml.SUCCESS
				}
				return nvml.P2P_STATUS_DISABLED_BY_REGKEY, nvml.SUCCESS
			}
		}
	}
	islands := func(questions int) string {
		var out []string
		all := requestDevices(t, lib, t.TempDir(), questions)
		for _, d := range all[questions-1].toDevices() {
			out = append(out, d.Island)
		}
		return strings.Join(out, ",")
	}
	const none = ",,,,,,,"
	if got := islands(1); got != none {
		t.Errorf("the NVLink islands without P2P status are %q, want %q", got, none)
	}
	for _, c := range []struct {
		name   string
		joined func(a, b int) bool
		want   string
	}{
		{"a switch", func(int, int) bool { return true }, "nvlink0,nvlink0,nvlink0,nvlink0,nvlink0,nvlink0,nvlink0,nvlink0"},
		{"pairs", func(a, b int) bool { return a/2 == b/2 && a < 6 }, "nvlink0,nvlink0,nvlink2,nvlink2,nvlink4,nvlink4,,"},
		{"a ring of four and one of three", func(a, b int) bool { return a/4 == b/4 && b-a == 1 && b < 7 || a == 0 && b == 3 },
			"nvlink0,nvlink0,nvlink0,nvlink0,nvlink4,nvlink4,nvlink4,"},
		{"none", func(int, int) bool { return false }, none},
	} {
		asked = 0
		join(c.joined)
		if got := islands(3); got != c.want {
			t.Errorf("%s: the NVLink islands are %q, want %q", c.name, got, c.want)
		}
		if asked != 8*7/2 {
			t.Errorf("%s: three probes made %d P2P queries, want 28, one for each pair of GPUs", c.name, asked)
		}
	}
	enableMIG(t, lib, 1, newMockMIGSlice("MIG-a", "H100 MIG 1g.10gb", 9728))
	join(func(int, int) bool { return true })
	if got := islands(1); got != "nvlink0,,nvlink0,nvlink0,nvlink0,nvlink0,nvlink0,nvlink0" {
		t.Errorf("the NVLink islands with one MIG slice are %q, want nvlink0 for every device except the slice", got)
	}
}

func TestNVMLHelperReportsProcessMemoryAndUtilization(t *testing.T) {
	lib := dgxh100.New()
	list := func(infos ...nvml.ProcessInfo) func() ([]nvml.ProcessInfo, nvml.Return) {
		return func() ([]nvml.ProcessInfo, nvml.Return) { return infos, nvml.SUCCESS }
	}
	g := mockGPU(t, lib, 0)
	g.GetComputeRunningProcessesFunc = list(nvml.ProcessInfo{Pid: 10, UsedGpuMemory: 4 << 30}, nvml.ProcessInfo{Pid: 11, UsedGpuMemory: math.MaxUint64},
		nvml.ProcessInfo{Pid: 12, UsedGpuMemory: 1 << 30})
	g.GetGraphicsRunningProcessesFunc = list(nvml.ProcessInfo{Pid: 12, UsedGpuMemory: 2 << 30}, nvml.ProcessInfo{Pid: 13, UsedGpuMemory: 3 << 30})
	g.GetUtilizationRatesFunc = func() (nvml.Utilization, nvml.Return) { return nvml.Utilization{Gpu: 55}, nvml.SUCCESS }
	s := newMockMIGSlice("MIG-a", "H100 MIG 1g.10gb", 9728)
	s.GetComputeRunningProcessesFunc = list(nvml.ProcessInfo{Pid: 10, UsedGpuMemory: 7 << 30})
	enableMIG(t, lib, 1, s)
	mockGPU(t, lib, 2).GetComputeRunningProcessesFunc = func() ([]nvml.ProcessInfo, nvml.Return) { return nil, nvml.ERROR_GPU_IS_LOST }
	use := sendNVMLRequests(t, lib, t.TempDir(), 1, true)[0].toUsage()
	id, _ := g.GetUUID()
	var got []string
	for _, p := range use.Processes {
		got = append(got, fmt.Sprintf("%s/%d/%d", strings.Replace(p.DeviceID, id, "gpu0", 1), p.PID, p.MemoryBytes>>30))
	}
	if s := strings.Join(got, " "); s != "gpu0/10/4 gpu0/12/2 gpu0/13/3 MIG-a/10/7" {
		t.Errorf("the process usage is %q, want \"gpu0/10/4 gpu0/12/2 gpu0/13/3 MIG-a/10/7\"", s)
	}
	if use.Metrics[id].UtilizationPercent != 55 || use.Metrics["MIG-a"].UtilizationPercent != device.Unknown {
		t.Errorf("the device metrics are %v, want utilization 55 for the GPU and unknown for the MIG slice", use.Metrics)
	}
}

func TestMIGProfileIsParsedFromDeviceName(t *testing.T) {
	for name, want := range map[string]string{"NVIDIA A100-SXM4-40GB MIG 1g.5gb": "1g.5gb", "NVIDIA H100 MIG 1g.10gb+me": "1g.10gb+me",
		"NVIDIA A100 MIG 1c.3g.20gb": "1c.3g.20gb", "NVIDIA A100-SXM4-40GB": "", "": ""} {
		if got := parseMIGProfile(name); got != want {
			t.Errorf("parseMIGProfile(%q) = %q, want %q", name, got, want)
		}
	}
}
