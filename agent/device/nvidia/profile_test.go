//go:build cgo && linux

package nvidia

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"llmos/agent/device"
	"llmos/agent/device/xid"
	"llmos/agent/health"
	pb "llmos/proto/llmos/v1"
)

const profileHostMiB = 122_570 // memory of the simulated host

func serveNVMLForProfile(root string) (exitCode int) {
	return serveNVML(os.Stdin, os.Stdout, nvml.New(), filepath.Join(root, "sys"))
}

// profileHost is the root directory of a simulated host. It contains the library built from
// testdata/nvml.c, and four NUMA nodes without CPUs that each have 3 GiB of page cache.
type profileHost string

func newProfileHost(t *testing.T) profileHost {
	t.Helper()
	root := t.TempDir()
	installLibrary(t, root, "-DPROFILES")
	files := map[string]string{"proc/meminfo": fmt.Sprintf("MemTotal: %d kB\n", profileHostMiB<<10)}
	for _, node := range []int{2, 10, 18, 26} {
		dir := fmt.Sprint("sys/devices/system/node/node", node)
		files[dir+"/cpulist"], files[dir+"/meminfo"] = "\n", fmt.Sprintf("Node %d FilePages:      %d kB\n", node, 3<<20)
	}
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return profileHost(root)
}

// probeWithProfile starts an NVML child with a profile and settings of testdata/nvml.c, and probes
// once.
func (h profileHost) probeWithProfile(t *testing.T, profile string, settings ...string) (*nvmlProber, []*pb.Device) {
	t.Helper()
	env := append(settings, childModeVar+"=profile", flagFileEnvVar+"="+string(h), "LD_LIBRARY_PATH="+string(h), "NVML_PROFILE="+profile)
	n := newNVMLProber([]string{os.Args[0]}, env, slog.New(slog.DiscardHandler))
	n.inPIDNamespace = func() bool { return false }
	t.Cleanup(n.stopChild)
	devices, err := n.Probe(t.Context())
	if err != nil || len(devices) == 0 {
		t.Fatalf("profile %s: Probe() returned %d devices, %v; want at least 1", profile, len(devices), err)
	}
	return n, devices
}

func TestGPUProfilesAreDetected(t *testing.T) {
	host := newProfileHost(t)
	for profile, want := range map[string]struct {
		count          int
		model          string
		mib            int64
		nvlinks        int32
		island, domain string
		unified        bool
		memoryNodes    []int
	}{
		"H100": {count: 8, model: "H100-80GB", mib: 81559, nvlinks: 18, island: "nvlink0"},
		"H200": {count: 8, model: "H200-141GB", mib: 143771, nvlinks: 18, island: "nvlink0"},
		"B200": {count: 8, model: "B200-180GB", mib: 183359, nvlinks: 18, island: "nvlink0"},
		"GB200": {count: 4, model: "GB200-192GB", mib: 189471, nvlinks: 18, island: "nvlink0",
			domain: "00112233-4455-6677-8899-aabbccddeeff.32766", memoryNodes: []int{2, 10, 18, 26}},
		"GB10": {count: 1, model: "GB10-128GB", mib: profileHostMiB, unified: true},
	} {
		t.Run(profile, func(t *testing.T) {
			n, devices := host.probeWithProfile(t, profile)
			if len(devices) != want.count || device.NVLinkDomain(devices) != want.domain || !slices.Equal(n.MemoryNodes(), want.memoryNodes) {
				t.Errorf("Probe() found %d GPUs, NVLink domain %q and memory nodes %v, want %+v",
					len(devices), device.NVLinkDomain(devices), n.MemoryNodes(), want)
			}
			for _, d := range devices {
				if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK || d.Reason != "" || d.Model != want.model || d.MemoryBytes != want.mib<<20 ||
					d.Nvlinks != want.nvlinks || d.Island != want.island || d.UnifiedMemory != want.unified {
					t.Errorf("Probe() returned %v, want a healthy GPU with %+v", d, want)
				}
			}
		})
	}
}

func TestPageCacheInGPUMemoryIsNotForeignUsage(t *testing.T) {
	host := newProfileHost(t)
	for _, c := range []struct {
		profile             string
		usedGiB, foreignGiB int64
	}{{"GB200", 3, 0}, {"GB200", 2, 0}, {"GB200", 8, 5}, {"H100", 3, 3}, {"GB10", 3, 0}} {
		n, devices := host.probeWithProfile(t, c.profile, fmt.Sprint("NVML_USED_MIB=", c.usedGiB<<10))
		usage, err := n.Usage(t.Context())
		if err != nil || len(usage.Metrics) != len(devices) {
			t.Fatalf("case %+v: Usage() = %+v, %v; want metrics for every device", c, usage, err)
		}
		foreign := health.ForeignUsageByDevice(usage, func(int) bool { return false })
		for _, d := range devices {
			if got := foreign[d.Id].Bytes; got != c.foreignGiB<<30 {
				t.Errorf("case %+v: device %s has %d bytes of foreign usage, want %d GiB", c, d.Id, got, c.foreignGiB)
			}
		}
	}
}

func TestGPUWithFailedOrPendingRowRemappingIsFailed(t *testing.T) {
	host := newProfileHost(t)
	for want, settings := range map[string][]string{
		reasonRemapPending: {"NVML_REMAP_PENDING=1"},
		reasonRemapFailed:  {"NVML_REMAP_PENDING=1", "NVML_REMAP_FAILED=1"},
	} {
		_, devices := host.probeWithProfile(t, "H100", settings...)
		if d := devices[0]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || d.Reason != want {
			t.Errorf("%v: GPU 0 is %v, want it failed with reason %q", settings, d, want)
		}
		if d := devices[1]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
			t.Errorf("%v: GPU 1 is %v, want it healthy", settings, d)
		}
	}
}

func TestXIDEventsCarryGPURecoveryAction(t *testing.T) {
	host := newProfileHost(t)
	for _, c := range []struct {
		code    uint32
		setting string
		want    xid.Recovery
	}{
		{145, fmt.Sprintf("NVML_RECOVERY=%d", nvml.GPU_RECOVERY_ACTION_NONE), xid.RecoveryNone},
		{149, fmt.Sprintf("NVML_RECOVERY=%d", nvml.GPU_RECOVERY_ACTION_GPU_RESET), xid.RecoveryReset},
		{154, fmt.Sprintf("NVML_RECOVERY=%d", nvml.GPU_RECOVERY_ACTION_DRAIN_AND_RESET), xid.RecoveryDrainAndReset},
		{154, fmt.Sprintf("NVML_RECOVERY=%d", nvml.GPU_RECOVERY_ACTION_SYSTEM_REBOOT), xid.RecoverySystemReboot},
		{145, "NVML_USED_MIB=0", xid.RecoveryUnknown},
	} {
		n, devices := host.probeWithProfile(t, "B200", fmt.Sprint("NVML_XID=", c.code), c.setting)
		var events []device.XIDEvent
		for len(events) == 0 {
			var err error
			if events, err = n.Events(t.Context()); err != nil || n.child == nil {
				t.Fatalf("case %+v: Events() returned %v, want success with the NVML helper still running", c, err)
			}
		}
		if e := events[0]; e.DeviceID != devices[0].Id || e.XID != c.code || e.Recovery != c.want {
			t.Errorf("case %+v: Events() returned %+v, want the case's XID and recovery action for GPU 0", c, e)
		}
	}
}
