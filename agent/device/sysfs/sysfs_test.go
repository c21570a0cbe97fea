package sysfs

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/agent/device"
)

// newFakeRootFS builds a fake root file system from a fixture. A fixture line is either `path =
// text` for a file or `path -> target` for a symlink.
func newFakeRootFS(t *testing.T, fixture string) (rootDir string) {
	t.Helper()
	root := t.TempDir()
	if fixture == "" {
		return root
	}
	text, err := os.ReadFile(filepath.Join("testdata", fixture+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if path, target, link := strings.Cut(line, " -> "); link {
			err = os.MkdirAll(filepath.Dir(filepath.Join(root, path)), 0o755)
			if err == nil {
				err = os.Symlink(target, filepath.Join(root, path))
			}
		} else {
			path, value, _ := strings.Cut(line, " =")
			err = os.MkdirAll(filepath.Dir(filepath.Join(root, path)), 0o755)
			if err == nil {
				err = os.WriteFile(filepath.Join(root, path), []byte(strings.ReplaceAll(strings.TrimSpace(value), `\n`, "\n")), 0o644)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// probeAndFormat probes p and formats the devices as text, one per line.
func probeAndFormat(t *testing.T, p device.Prober) string {
	t.Helper()
	devices, err := p.Probe(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, d := range devices {
		s := fmt.Sprintf("%d %s %s %s numa=%d %s below %s", d.Index, d.Id, d.Kind, d.Model, d.NumaNode, d.Path, d.PciePath)
		if d.Island != "" {
			s += " in " + d.Island
		}
		if d.Reason != "" {
			s += " FAILED"
		}
		out = append(out, s)
	}
	return strings.Join(out, "\n")
}

func TestSysfsProbersFindOnlyOwnVendorDevices(t *testing.T) {
	for _, c := range []struct {
		fixture string
		make    func(root string) device.Prober
		want    string
	}{
		{"amd-mi300x", func(r string) device.Prober { return NewAMDProber(r) },
			"0 GPU-123456789abcdef0 gpu MI300X-192GB numa=0 /dev/dri/renderD128 below pci0000:00/0000:00:01.1 in xgmi0\n" +
				"1 GPU-00000000000000ff gpu gfx942-192GB numa=1 /dev/dri/renderD136 below pci0000:20/0000:20:01.1 in xgmi0"},
		{"intel", func(r string) device.Prober { return NewIntelProber(r) },
			"0 intel-0000:1a:00.0 gpu Max-1550-128GB numa=-1 /dev/dri/renderD129 below pci0000:18/0000:18:00.0\n" +
				"1 intel-0000:41:00.0 gpu Intel-9999-16GB numa=-1  below "},
		{"intel-xe", func(r string) device.Prober { return NewIntelProber(r) },
			"0 intel-0000:03:00.0 gpu Arc-B580-12GB numa=0 /dev/dri/renderD128 below pci0000:00/0000:00:01.0/0000:01:00.0/0000:02:01.0"},
		{"intel-i915", func(r string) device.Prober { return NewIntelProber(r) },
			"0 intel-0000:17:00.0 gpu Arc-A770-16GB numa=0 /dev/dri/renderD130 below pci0000:16/0000:16:01.0\n" +
				"1 intel-0000:31:00.0 gpu Arc-A770-8GB numa=1 /dev/dri/renderD129 below pci0000:30/0000:30:01.0"},
		{"tpu", func(r string) device.Prober { return NewTPUProber(r) },
			"0 tpu-0000:00:04.0 tpu TPU-v4-32GB numa=0 /dev/accel0 below pci0000:00\n" +
				"1 tpu-0000:00:05.0 tpu TPU-v5e-16GB numa=-1 /dev/vfio/7 below pci0000:00\n" +
				"2 tpu-0000:00:06.0 tpu TPU-v2-16GB numa=-1 /dev/accel1 below pci0000:00\n" +
				"3 tpu-0000:00:07.0 tpu TPU-v6e-32GB numa=-1  below pci0000:00 FAILED\n" +
				"4 tpu-0000:00:09.0 tpu TPU-v5e-16GB numa=-1 /dev/vfio/noiommu-0 below pci0000:00"},
	} {
		if got := probeAndFormat(t, c.make(newFakeRootFS(t, c.fixture))); got != c.want {
			t.Errorf("the prober for fixture %s found\n%s\nwant\n%s", c.fixture, got, c.want)
		}
		// The prober must find nothing on another vendor's host, or on a host without sysfs such as
		// a Mac.
		for _, other := range []string{"", "intel", "amd-mi300x", "tpu"} {
			if other != c.fixture && !(other == "intel" && strings.HasPrefix(c.fixture, "intel")) {
				if got := probeAndFormat(t, c.make(newFakeRootFS(t, other))); got != "" {
					t.Errorf("the prober for %s found devices on host %q, want none:\n%s", c.fixture, other, got)
				}
			}
		}
	}
}

// TestAMDPartitionsAreListedAsSeparateDevices checks that each partition of an AMD GPU has its own
// ID, device file and share of the memory.
func TestAMDPartitionsAreListedAsSeparateDevices(t *testing.T) {
	a := NewAMDProber(newFakeRootFS(t, "amd-mi300x-cpx"))
	lines := strings.Split(probeAndFormat(t, a), "\n")
	if len(lines) != 16 {
		t.Fatalf("the AMD prober found %d devices, want 16: %v", len(lines), lines)
	}
	for i, want := range map[int]string{
		0:  "0 amd-e3aa140f9a5f9e31-0 gpu MI300X-24GB numa=0 /dev/dri/renderD128 below pci0000:00/0000:00:01.1",
		7:  "7 amd-e3aa140f9a5f9e31-7 gpu MI300X-24GB numa=0 /dev/dri/renderD135 below pci0000:00/0000:00:01.1",
		15: "15 amd-2250f807caf2231a-7 gpu MI300X-24GB numa=1 /dev/dri/renderD143 below pci0000:20/0000:20:01.1",
	} {
		if lines[i] != want {
			t.Errorf("the AMD partition is\n%s, want\n%s", lines[i], want)
		}
	}
	use, err := a.Usage(context.Background())
	if err != nil || len(use.Processes) != 1 || use.Processes[0].DeviceID != strings.Fields(lines[1])[1] {
		t.Errorf("Usage() returned the processes %v, %v; want 1 process on the second partition", use.Processes, err)
	}
	if f := use.Metrics[strings.Fields(lines[0])[1]]; f.UsedBytes != -1 || f.UtilizationPercent != -1 {
		t.Errorf("the partition has the metrics %+v, want unknown memory use and utilization", f)
	}
}

func TestAMDUsageReportsProcessesAndMetrics(t *testing.T) {
	use, err := NewAMDProber(newFakeRootFS(t, "amd-mi300x")).Usage(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	a, b := "GPU-123456789abcdef0", "GPU-00000000000000ff"
	if want := []device.ProcessUsage{{DeviceID: a, PID: 4711, MemoryBytes: 2 << 30}, {DeviceID: b, PID: 4712, MemoryBytes: 1 << 30}}; fmt.Sprint(use.Processes) != fmt.Sprint(want) {
		t.Errorf("Usage() returned the processes %v, want %v", use.Processes, want)
	}
	if want := (device.Metrics{UtilizationPercent: 37, UsedBytes: 3 << 30, Celsius: 45, Milliwatt: 135_000, ECCCorrected: 2}); use.Metrics[a] != want {
		t.Errorf("Usage() returned the metrics %+v, want %+v", use.Metrics[a], want)
	}
	if use.Metrics[b] != device.UnknownMetrics {
		t.Errorf("Usage() returned %+v for a GPU without sysfs metrics, want UnknownMetrics", use.Metrics[b])
	}
	intel, err := NewIntelProber(newFakeRootFS(t, "intel")).Usage(context.Background())
	if err != nil || intel.Metrics["intel-0000:1a:00.0"].Celsius != 51 {
		t.Errorf("the Intel prober's Usage() = %+v, %v; want 51 degrees", intel, err)
	}
}

func TestAMDProbeFailsWithoutKFDProperties(t *testing.T) {
	root := newFakeRootFS(t, "amd-mi300x")
	if err := os.Remove(filepath.Join(root, kfdNodes, "1/properties")); err != nil {
		t.Fatal(err)
	}
	if _, err := NewAMDProber(root).Probe(context.Background()); err == nil || !strings.Contains(err.Error(), "cannot read the KFD properties of AMD GPU 28851") {
		t.Errorf("Probe() returned %v, want \"cannot read the KFD properties of AMD GPU 28851\"", err)
	}
}

func TestAMDProberDoesNotReplaceLostVisibleGPU(t *testing.T) {
	t.Setenv("ROCR_VISIBLE_DEVICES", "0")
	root := newFakeRootFS(t, "amd-mi300x")
	prober := NewAMDProber(root)
	if devices, err := prober.Probe(t.Context()); err != nil || len(devices) != 1 {
		t.Fatalf("Probe() = %v, %v, want one GPU", devices, err)
	}
	if err := os.RemoveAll(filepath.Join(root, kfdNodes, "1")); err != nil {
		t.Fatal(err)
	}
	if devices, err := prober.Probe(t.Context()); err != nil || len(devices) != 0 {
		t.Errorf("after the loss of GPU 0, Probe() = %v, %v, want no GPUs", devices, err)
	}
}

func TestAMDProberOffersOnlyVisibleGPUs(t *testing.T) {
	root := newFakeRootFS(t, "amd-mi300x")
	all, err := NewAMDProber(root).Probe(context.Background())
	if err != nil || len(all) < 2 {
		t.Fatalf("Probe() = %v, %v, want several GPUs", all, err)
	}
	for value, want := range map[string][]string{
		"":                 nil,
		"1":                {all[1].Id},
		all[0].Id + ", 1":  {all[0].Id, all[1].Id},
		"GPU-123456789ABC": {all[0].Id},
		"GPU-":             nil,
		"-1,0":             nil,
		"1,99,0":           {all[1].Id},
		"1,1,0":            {all[1].Id},
	} {
		t.Setenv("ROCR_VISIBLE_DEVICES", value)
		devices, _ := NewAMDProber(root).Probe(context.Background())
		var got []string
		for _, d := range devices {
			got = append(got, d.Id)
		}
		if !slices.Equal(got, want) {
			t.Errorf("with ROCR_VISIBLE_DEVICES=%q, Probe() returned %v, want %v", value, got, want)
		}
	}
}
