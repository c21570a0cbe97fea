package nodestatus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/agent/device"
	"llmos/agent/exec/procfs"
	"llmos/agent/health"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// driver is a fake Prober whose devices, XID errors and MIG partitioning the test controls.
type driver struct {
	mu      sync.Mutex
	devices []*pb.Device
	events  []device.XIDEvent
	fails   error
	divided []string
}

func (d *driver) Name() string { return "driver" }

func (d *driver) Probe(context.Context) ([]*pb.Device, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.devices), d.fails
}

func (d *driver) Events(context.Context) ([]device.XIDEvent, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	out := d.events
	d.events = nil
	return out, d.fails
}

func (d *driver) PartitionMIG(_ context.Context, gpu string, profiles []string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.divided = append(d.divided, gpu+" "+strings.Join(profiles, ","))
	if d.fails == nil {
		d.devices = []*pb.Device{gpuNamed("m1", gpu), gpuNamed("g1", "")}
	}
	return d.fails
}

// occur queues an XID error, which the driver reports at the next poll.
func (d *driver) occur(id string, xid uint32, at time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.events = append(d.events, device.XIDEvent{DeviceID: id, XID: xid, At: at})
}

func gpuNamed(id, parent string) *pb.Device {
	return &pb.Device{Id: id, Parent: parent, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, MemoryBytes: 80 << 30}
}

var quiet = slog.New(slog.DiscardHandler)

// kept is a test harness that consists of a Monitor and its fake GPU driver.
type kept struct {
	*Monitor
	driver *driver
}

func openDir(t *testing.T, path string) *datadir.Dir {
	t.Helper()
	d, err := datadir.Open(path, 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	return d
}

func newKept(t *testing.T, o MonitorOptions) *kept {
	t.Helper()
	d := &driver{devices: []*pb.Device{gpuNamed("g0", ""), gpuNamed("g1", "")}}
	o.Node, o.InitialInventory, o.Probers = &pb.Node{Id: "n-1", Name: "n1"}, device.Inventory{Devices: slices.Clone(d.devices)}, []device.Prober{d}
	o.Dir, o.Log, o.OnDevicesFailed = openDir(t, t.TempDir()), quiet, func([]health.StopOrder) {}
	return &kept{Monitor: NewMonitor(o), driver: d}
}

// stored returns the device faults that are saved on disk, which a restarted agent would load.
func (k *kept) stored(t *testing.T) (s storedFaults) {
	t.Helper()
	if _, err := datadir.ReadJSON(k.Dir.Path(faultsFile), &s); err != nil {
		t.Fatal(err)
	}
	return s
}

func (k *kept) shown() string {
	n, _ := k.Record.Watch()
	var out []string
	for _, d := range n.Devices {
		out = append(out, d.Id+" "+strings.ToLower(strings.TrimPrefix(d.Health.String(), "DEVICE_HEALTH_")))
	}
	if n.Unfit != "" {
		out = append(out, "unfit")
	}
	return strings.Join(out, ", ")
}

func TestDeviceFaultsSurviveAgentRestart(t *testing.T) {
	k := newKept(t, MonitorOptions{})
	k.driver.occur("g1", 79, time.Now())
	k.PollDeviceErrors(context.Background(), time.Second)
	stored := k.stored(t)
	if got := k.shown(); got != "g0 ok, g1 failed, unfit" || len(stored.Faults) != 1 || stored.BootID != procfs.BootID() {
		t.Fatalf("%s, stored %+v", got, stored)
	}
	again := func() string {
		n, _ := NewMonitor(k.MonitorOptions).Record.Watch()
		return fmt.Sprint(n.Devices[1].Health == pb.DeviceHealth_DEVICE_HEALTH_FAILED, n.Unfit != "")
	}
	if got := again(); got != "true true" {
		t.Errorf("after a restart of the agent: %s", got)
	}
	stored.BootID = "another"
	if err := k.Dir.WriteJSON(faultsFile, stored); err != nil {
		t.Fatal(err)
	}
	if got := again(); got != "false false" {
		t.Errorf("after a restart of the host: %s", got)
	}
	if got := k.clearFaults("g1"); len(got) != 1 || k.shown() != "g0 ok, g1 ok" || len(k.stored(t).Faults) != 0 {
		t.Errorf("repaired %v, %s, stored %+v", got, k.shown(), k.stored(t))
	}
}

func TestGPUUsedByUnmanagedProcessIsUnavailable(t *testing.T) {
	k := newKept(t, MonitorOptions{})
	use := device.Usage{Processes: []device.ProcessUsage{{DeviceID: "g0", PID: 7, MemoryBytes: 9 << 30}, {DeviceID: "g1", PID: 8, MemoryBytes: 9 << 30}}}
	ours := func(pid int) bool { return pid == 8 }
	now := time.Now()
	k.ObserveDeviceUsage(use, ours, now)
	if got := k.shown(); got != "g0 ok, g1 ok" {
		t.Errorf("after one look: %s", got)
	}
	k.ObserveDeviceUsage(use, ours, now)
	if got := k.shown(); got != "g0 blocked, g1 ok" {
		t.Errorf("after two looks: %s", got)
	}
	s := k.buildNodeSample(now)
	if len(s.Devices) != 2 || s.Devices[0].StrangerBytes != 9<<30 || s.Devices[1].StrangerBytes != 0 || s.Devices[1].MemoryUsedBytes != 9<<30 || s.Devices[0].Percent != -1 ||
		s.DiskFreeBytes <= 0 || s.MemoryAvailableBytes <= 0 {
		t.Errorf("%v", s)
	}
	k.SetInventory(device.Inventory{Devices: []*pb.Device{gpuNamed("g0", ""), gpuNamed("g1", "")}})
	if got := k.shown(); got != "g0 blocked, g1 ok" {
		t.Errorf("after another probe: %s", got)
	}
	k.ObserveDeviceUsage(device.Usage{}, ours, now)
	k.ObserveDeviceUsage(device.Usage{}, ours, now)
	if got := k.shown(); got != "g0 ok, g1 ok" {
		t.Errorf("when they have gone: %s", got)
	}
	if s := k.buildNodeSample(now.Add(time.Hour)); len(s.Devices) != 0 {
		t.Errorf("a look of an hour ago is told: %v", s)
	}
}

func TestMIGPartitioningRequiresOptInAndIdleGPU(t *testing.T) {
	nobody := func(context.Context, map[string]bool) (string, error) { return "", nil }
	k := newKept(t, MonitorOptions{})
	_, err := k.partitionGPU(context.Background(), "g0", []string{"1g.10gb"}, nobody)
	if err == nil || err.Error() != "MIG partitioning is disabled on node n1 (hint: start the node's agent with --allow-mig)" {
		t.Errorf("%v", err)
	}
	k = newKept(t, MonitorOptions{AllowMIG: true})
	for _, c := range []struct{ gpu, profile, want string }{
		{"g0", "1g", `profiles: "1g" is not a MIG profile such as 1g.10gb`}, {"g9", "1g.10gb", `device_id: node n1 has no GPU "g9"`},
	} {
		if _, err := k.partitionGPU(context.Background(), c.gpu, []string{c.profile}, nobody); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v, want %s", err, c.want)
		}
	}
	during := ""
	held := func(_ context.Context, parts map[string]bool) (string, error) {
		during = k.shown() + ": " + k.RejectionReason(granted("g0"))
		return "j-1.e1.r0", nil
	}
	if _, err := k.partitionGPU(context.Background(), "g0", nil, held); err == nil || !strings.Contains(err.Error(), "task j-1.e1.r0 is using GPU g0 of node n1") {
		t.Errorf("%v", err)
	}
	if during != "g0 blocked, g1 ok: device g0 of node n1 is being partitioned" || k.shown() != "g0 ok, g1 ok" || len(k.driver.divided) != 0 {
		t.Errorf("during: %s, afterwards: %s, %v", during, k.shown(), k.driver.divided)
	}
	devices, err := k.partitionGPU(context.Background(), "g0", []string{"1g.10gb"}, nobody)
	if err != nil || len(devices) != 1 || devices[0].Id != "m1" || k.shown() != "g1 ok, m1 ok" {
		t.Errorf("%v, %v, %s", devices, err, k.shown())
	}
	if got := k.RejectionReason(granted("g0")); got != "node n1 no longer has device g0" || k.RejectionReason(granted("m1")) != "" {
		t.Errorf("%q", got)
	}
	k.driver.fails = errors.New("in use")
	if _, err := k.partitionGPU(context.Background(), "g0", nil, nobody); err == nil {
		t.Error("a driver that is silent divides")
	}
}

func granted(id string) *pb.Assignment {
	return &pb.Assignment{Allocation: &pb.Allocation{Devices: []*pb.DeviceGrant{{DeviceId: id}}}}
}

// A node with a full disk reports itself as unfit and starts no tasks. It accepts tasks again once
// there is free space.
func TestNodeRejectsTasksWhileDiskIsFull(t *testing.T) {
	k := newKept(t, MonitorOptions{})
	k.updateDiskStatus(device.DiskStats{Bytes: 100 << 30})
	if got := k.shown(); got != "g0 ok, g1 ok, unfit" {
		t.Errorf("with a full disk: %s", got)
	}
	want := "node n1 accepts no new tasks: the disk is full: 0 MiB of 102400 MiB are free, but 256 MiB are required; free space in the agent's data directory"
	if got := k.RejectionReason(granted("g0")); got != want {
		t.Errorf("a task is refused with %q, want %q", got, want)
	}
	k.updateDiskStatus(device.DiskStats{Bytes: 100 << 30, FreeBytes: 50 << 30})
	if got := k.shown() + k.RejectionReason(granted("g0")); got != "g0 ok, g1 ok" {
		t.Errorf("with room again: %s", got)
	}
}
