package device

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"

	"llmos/test/harness/wait"
)

func mustProbe(t *testing.T, p Prober) []*pb.Device {
	t.Helper()
	devices, err := p.Probe(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	return devices
}

func TestSimulatedProberCreatesDevicesFromSpec(t *testing.T) {
	p, err := NewSimulatedProber("2xA100-40GB, 1xL4-24GB", "n-0123456789ab")
	if err != nil {
		t.Fatal(err)
	}
	devices := mustProbe(t, p)
	var got []string
	for _, d := range devices {
		got = append(got, d.Id+" "+d.Model)
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK || d.Vendor != "scripted" || d.Kind != "gpu" || d.NumaNode != -1 {
			t.Errorf("the simulated device is %v, want a healthy GPU of vendor \"scripted\" without a NUMA node", d)
		}
	}
	want := "n-0123456789ab-g0 A100-40GB; n-0123456789ab-g1 A100-40GB; n-0123456789ab-g2 L4-24GB"
	if s := strings.Join(got, "; "); s != want {
		t.Errorf("Probe() returned the devices %s, want %s", s, want)
	}
	if devices[2].MemoryBytes != 24<<30 {
		t.Errorf("device 2 has %d bytes of memory, want 24 GiB", devices[2].MemoryBytes)
	}
	devices[0].Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED
	if mustProbe(t, p)[0].Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		t.Error("Probe() returned a device that the caller had modified, want a fresh copy")
	}
}

func TestSimulatedProberRejectsInvalidSpecs(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, c := range []struct{ spec, want string }{
		{"", "devices: the list of simulated devices is empty (hint: " + simSpecHint + ")"},
		{"H100", `devices: invalid simulated device specification "H100" (hint: ` + simSpecHint + ")"},
		{"0xH100-80GB", `devices[0].count: invalid count 0 for model "H100-80GB": must be from 1 to 256 (hint: ` + simSpecHint + ")"},
		{"4xH100", `devices[0].model: model "H100" does not end with a memory size, such as -80GB (hint: ` + simSpecHint + ")"},
		{"200xH100-80GB,100xH100-80GB", "devices[1].count: too many devices: a node can have at most 256 (hint: " + simSpecHint + ")"},
		{"1xL4-99999GB", "devices[0].memory_gb: invalid memory size 99999 GiB: must be from 1 to 4096 (hint: " + simSpecHint + ")"},
		{dir + "/none.yaml", "cannot read the simulated devices file: stat " + dir + "/none.yaml"},
		{file("unknown.yaml", "devices:\n  - {model: L4-24GB, helth: bad}\n"), `line 2: devices: invalid simulated devices file ` + dir + `/unknown.yaml: unknown field "helth"`},
		{file("health.yaml", "devices: [{model: L4-24GB, health: bad}]\n"), `invalid health "bad": must be ok, stale, failed or gone`},
		{file("twice.yaml", "devices: [{model: L4-24GB, id: a}, {model: L4-24GB, id: a}]\n"), `device ID "a" is used twice`},
	} {
		_, err := NewSimulatedProber(c.spec, "n-1")
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("NewSimulatedProber(%q) returned %v, want an error that contains %q", c.spec, err, c.want)
		}
	}
}

// TestSimulatedDeviceFileIsReloadedOnEdit edits the file that describes the simulated devices. Each
// edit must produce one inventory change, and a failed probe must keep the devices but mark them
// stale.
func TestSimulatedDeviceFileIsReloadedOnEdit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "devices.yaml")
	write := func(text string) {
		t.Helper()
		next := path + ".new" // Write and rename, so that no probe reads a partial file.
		if err := os.WriteFile(next, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(next, path); err != nil {
			t.Fatal(err)
		}
	}
	write("devices: [{model: H100-80GB, count: 2}]")
	p, err := NewSimulatedProber(path, "n-1")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	first, changes, err := Watch(ctx, "n-1", []Prober{p}, minWatchInterval, slog.New(slog.DiscardHandler))
	if err != nil || len(first.Devices) != 2 || first.Host.CPUMilli < 1 || first.Host.MemoryBytes < minHostMemoryBytes {
		t.Fatalf("Watch() returned the inventory %+v, %v; want 2 devices and the host's CPU and memory", first, err)
	}
	nextInventory := func() Inventory {
		t.Helper()
		return wait.Receive(t, "a changed device inventory", changes, nil)
	}
	write("devices: [{model: H100-80GB}, {model: H100-80GB, health: failed, reason: XID 79}]")
	if d := nextInventory().Devices[1]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || d.Reason != "XID 79" {
		t.Errorf("device 1 after the edit is %v, want it failed with the reason \"XID 79\"", d)
	}
	write("error: the script says so")
	inv := nextInventory()
	if len(inv.Devices) != 2 || inv.Devices[0].Health != pb.DeviceHealth_DEVICE_HEALTH_STALE ||
		inv.Devices[0].Reason != "scripted device discovery is failing: the script says so" || inv.Devices[1].Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED {
		t.Errorf("the devices while discovery fails are %v, want the first stale and the second still failed", inv.Devices)
	}
	write("devices: [{model: H100-80GB, count: 3}]")
	if inv := nextInventory(); len(inv.Devices) != 3 || inv.Devices[0].Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		t.Errorf("the devices after recovery are %v, want 3, the first one healthy", inv.Devices)
	}
	cancel()
	if _, open := <-changes; open {
		t.Error("Watch() sent an inventory after its context was canceled, want a closed channel")
	}
}

// staticProber is a Prober that returns a fixed list of devices.
type staticProber []*pb.Device

func (l staticProber) Name() string                                { return "listed" }
func (l staticProber) Probe(context.Context) ([]*pb.Device, error) { return l, nil }

func TestMergingDeviceListsRemovesDuplicateIDs(t *testing.T) {
	a := staticProber{{Id: "x", Vendor: "nvidia", Index: 1}, {Id: "y", Vendor: "nvidia"}}
	b := staticProber{{Id: "x", Vendor: "other"}, {Id: "a", Vendor: "amd", Index: 7}}
	w := &Poller{probers: []*proberState{{prober: a}, {prober: b}}, log: slog.New(slog.DiscardHandler)}
	var got []string
	for _, d := range w.Poll(context.Background()).Devices {
		got = append(got, d.Vendor+"/"+d.Id)
	}
	if s := strings.Join(got, " "); s != "amd/a nvidia/y nvidia/x" {
		t.Errorf("the merged devices are %q, want \"amd/a nvidia/y nvidia/x\"", s)
	}
}

// TestSlowFirstProbeReportsDevicesAsInitializing checks that a slow first probe does not block the
// agent. Until the probe returns, the GPUs are reported under their IDs as initializing.
func TestSlowFirstProbeReportsDevicesAsInitializing(t *testing.T) {
	gate := make(chan struct{})
	w := &Poller{probers: []*proberState{{prober: blockingProber{gate}}}, log: slog.New(slog.DiscardHandler), timeout: time.Millisecond}
	health := func() string {
		d := w.Poll(context.Background()).Devices[0]
		return d.Id + " " + d.Health.String() + " " + d.Reason
	}
	if got := health(); got != "GPU-1 DEVICE_HEALTH_STALE "+reasonInitializing {
		t.Errorf("the device during the first probe is %q, want GPU-1 stale with the reason %q", got, reasonInitializing)
	}
	w.timeout = time.Minute
	changes := make(chan Inventory, 1)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go w.run(ctx, Inventory{}, time.Hour, changes) // The result must arrive before the next poll.
	close(gate)
	if d := (<-changes).Devices[0]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK || d.Reason != "" {
		t.Errorf("the device after the first probe is %v, want it healthy without a reason", d)
	}
}

// blockingProber is a Prober whose Probe method blocks until the test opens gate.
type blockingProber struct{ gate chan struct{} }

func (blockingProber) Name() string { return "gated" }

func (blockingProber) ExpectedDevices() []*pb.Device { return []*pb.Device{{Id: "GPU-1"}} }

func (g blockingProber) Probe(context.Context) ([]*pb.Device, error) {
	<-g.gate
	return []*pb.Device{{Id: "GPU-1", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}}, nil
}

func TestMIGProfileListIsParsed(t *testing.T) {
	for spec, want := range map[string]string{"1g.10gb": "[1g.10gb]", "2x1g.5gb, 3G.20GB": "[1g.5gb 1g.5gb 3g.20gb]", "1g.10gb+me": "[1g.10gb+me]"} {
		if got, err := ParseMIGProfiles(spec); err != nil || fmt.Sprint(got) != want {
			t.Errorf("ParseMIGProfiles(%q) = %v, %v; want %s", spec, got, err, want)
		}
	}
	for _, spec := range []string{"", "1g", "0x1g.5gb", "1g.5gb,", "ag.5gb"} {
		if got, err := ParseMIGProfiles(spec); err == nil {
			t.Errorf("ParseMIGProfiles(%q) = %v, want an error", spec, got)
		}
	}
}
