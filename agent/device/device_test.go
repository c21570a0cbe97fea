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
)

func probe(t *testing.T, p Prober) []*pb.Device {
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
	devices := probe(t, p)
	var got []string
	for _, d := range devices {
		got = append(got, d.Id+" "+d.Model)
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK || d.Vendor != "scripted" || d.Kind != "gpu" || d.NumaNode != -1 {
			t.Errorf("%v", d)
		}
	}
	want := "n-0123456789ab-g0 A100-40GB; n-0123456789ab-g1 A100-40GB; n-0123456789ab-g2 L4-24GB"
	if s := strings.Join(got, "; "); s != want {
		t.Errorf("%s, want %s", s, want)
	}
	if devices[2].MemoryBytes != 24<<30 {
		t.Errorf("memory %d", devices[2].MemoryBytes)
	}
	devices[0].Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED
	if probe(t, p)[0].Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		t.Error("what a caller does to a device shows in the next probe")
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
			t.Errorf("%q: %v, want %q", c.spec, err, c.want)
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
		t.Fatalf("%+v, %v", first, err)
	}
	next := func() Inventory {
		t.Helper()
		select {
		case inv := <-changes:
			return inv
		case <-time.After(time.Minute):
			t.Fatal("no change arrives")
		}
		return Inventory{}
	}
	write("devices: [{model: H100-80GB}, {model: H100-80GB, health: failed, reason: XID 79}]")
	if d := next().Devices[1]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED || d.Reason != "XID 79" {
		t.Errorf("%v", d)
	}
	write("error: the script says so")
	inv := next()
	if len(inv.Devices) != 2 || inv.Devices[0].Health != pb.DeviceHealth_DEVICE_HEALTH_STALE ||
		inv.Devices[0].Reason != "scripted device discovery is failing: the script says so" || inv.Devices[1].Health != pb.DeviceHealth_DEVICE_HEALTH_FAILED {
		t.Errorf("%v", inv.Devices)
	}
	write("devices: [{model: H100-80GB, count: 3}]")
	if inv := next(); len(inv.Devices) != 3 || inv.Devices[0].Health != pb.DeviceHealth_DEVICE_HEALTH_OK {
		t.Errorf("%v", inv.Devices)
	}
	cancel()
	if _, open := <-changes; open {
		t.Error("a change arrives after the end")
	}
}

// listed is a Prober that returns a fixed list of devices.
type listed []*pb.Device

func (l listed) Name() string                                { return "listed" }
func (l listed) Probe(context.Context) ([]*pb.Device, error) { return l, nil }

func TestMergingDeviceListsRemovesDuplicateIDs(t *testing.T) {
	a := listed{{Id: "x", Vendor: "nvidia", Index: 1}, {Id: "y", Vendor: "nvidia"}}
	b := listed{{Id: "x", Vendor: "other"}, {Id: "a", Vendor: "amd", Index: 7}}
	w := &Poller{probers: []*proberState{{prober: a}, {prober: b}}, log: slog.New(slog.DiscardHandler)}
	var got []string
	for _, d := range w.Poll(context.Background()).Devices {
		got = append(got, d.Vendor+"/"+d.Id)
	}
	if s := strings.Join(got, " "); s != "amd/a nvidia/y nvidia/x" {
		t.Errorf("%s", s)
	}
}

// TestSlowFirstProbeReportsDevicesAsInitializing checks that a slow first probe does not block the
// agent. Until the probe returns, the GPUs are reported under their IDs as initializing.
func TestSlowFirstProbeReportsDevicesAsInitializing(t *testing.T) {
	gate := make(chan struct{})
	w := &Poller{probers: []*proberState{{prober: gated{gate}}}, log: slog.New(slog.DiscardHandler), timeout: time.Millisecond}
	health := func() string {
		d := w.Poll(context.Background()).Devices[0]
		return d.Id + " " + d.Health.String() + " " + d.Reason
	}
	if got := health(); got != "GPU-1 DEVICE_HEALTH_STALE "+reasonInitializing {
		t.Error(got)
	}
	w.timeout = time.Minute
	changes := make(chan Inventory, 1)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go w.run(ctx, Inventory{}, time.Hour, changes) // The result must arrive before the next poll.
	close(gate)
	if d := (<-changes).Devices[0]; d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK || d.Reason != "" {
		t.Error(d)
	}
}

// gated is a Prober whose Probe method blocks until the test opens gate.
type gated struct{ gate chan struct{} }

func (gated) Name() string { return "gated" }

func (gated) ExpectedDevices() []*pb.Device { return []*pb.Device{{Id: "GPU-1"}} }

func (g gated) Probe(context.Context) ([]*pb.Device, error) {
	<-g.gate
	return []*pb.Device{{Id: "GPU-1", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}}, nil
}

func TestMIGProfileListIsParsed(t *testing.T) {
	for spec, want := range map[string]string{"1g.10gb": "[1g.10gb]", "2x1g.5gb, 3G.20GB": "[1g.5gb 1g.5gb 3g.20gb]", "1g.10gb+me": "[1g.10gb+me]"} {
		if got, err := ParseMIGProfiles(spec); err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s: %v, %v", spec, got, err)
		}
	}
	for _, spec := range []string{"", "1g", "0x1g.5gb", "1g.5gb,", "ag.5gb"} {
		if got, err := ParseMIGProfiles(spec); err == nil {
			t.Errorf("%q gives %v", spec, got)
		}
	}
}
