package nodestatus

import (
	"context"
	"errors"
	"fmt"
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

// fakeGPUDriver is a fake Prober whose devices, XID errors and MIG partitioning the test controls.
type fakeGPUDriver struct {
	mu      sync.Mutex
	devices []*pb.Device
	events  []device.XIDEvent
	fails   error
	divided []string
}

func (d *fakeGPUDriver) Name() string { return "driver" }

func (d *fakeGPUDriver) Probe(context.Context) ([]*pb.Device, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.devices), d.fails
}

func (d *fakeGPUDriver) Events(context.Context) ([]device.XIDEvent, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	out := d.events
	d.events = nil
	return out, d.fails
}

func (d *fakeGPUDriver) PartitionMIG(_ context.Context, gpu string, profiles []string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.divided = append(d.divided, gpu+" "+strings.Join(profiles, ","))
	if d.fails == nil {
		d.devices = []*pb.Device{newTestGPU("m1", gpu), newTestGPU("g1", "")}
	}
	return d.fails
}

// queueXIDError queues an XID error, which the driver reports at the next poll.
func (d *fakeGPUDriver) queueXIDError(id string, xid uint32, at time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.events = append(d.events, device.XIDEvent{DeviceID: id, XID: xid, At: at})
}

func newTestGPU(id, parent string) *pb.Device {
	return &pb.Device{Id: id, Parent: parent, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, MemoryBytes: 80 << 30}
}

// monitorHarness is a test harness that consists of a Monitor and its fake GPU driver.
type monitorHarness struct {
	*Monitor
	driver *fakeGPUDriver
}

func newMonitorHarness(t *testing.T, o MonitorOptions) *monitorHarness {
	t.Helper()
	d := &fakeGPUDriver{devices: []*pb.Device{newTestGPU("g0", ""), newTestGPU("g1", "")}}
	o.Node, o.InitialInventory, o.Probers = &pb.Node{Id: "n-1", Name: "n1"}, device.Inventory{Devices: slices.Clone(d.devices)}, []device.Prober{d}
	o.Dir, o.Log, o.OnDevicesFailed = mustOpenDataDir(t, t.TempDir()), discardLogger, func([]health.StopOrder) {}
	return &monitorHarness{Monitor: NewMonitor(o), driver: d}
}

// readStoredFaults returns the device faults that are saved on disk, which a restarted agent would
// load.
func (k *monitorHarness) readStoredFaults(t *testing.T) (s storedFaults) {
	t.Helper()
	if _, err := datadir.ReadJSON(k.Dir.Path(faultsFile), &s); err != nil {
		t.Fatal(err)
	}
	return s
}

func (k *monitorHarness) formatDeviceHealth() string {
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
	k := newMonitorHarness(t, MonitorOptions{})
	k.driver.queueXIDError("g1", 79, time.Now())
	k.PollDeviceErrors(context.Background(), time.Second)
	stored := k.readStoredFaults(t)
	if got := k.formatDeviceHealth(); got != "g0 ok, g1 failed, unfit" || len(stored.Faults) != 1 || stored.BootID != procfs.BootID() {
		t.Fatalf("the device health is %q and the stored faults are %+v, want g1 failed and 1 fault for this boot", got, stored)
	}
	flagsAfterRestart := func() string {
		n, _ := NewMonitor(k.MonitorOptions).Record.Watch()
		return fmt.Sprint(n.Devices[1].Health == pb.DeviceHealth_DEVICE_HEALTH_FAILED, n.Unfit != "")
	}
	if got := flagsAfterRestart(); got != "true true" {
		t.Errorf("the GPU-failed and node-unfit flags after an agent restart are %q, want \"true true\"", got)
	}
	stored.BootID = "another"
	if err := k.Dir.WriteJSON(faultsFile, stored); err != nil {
		t.Fatal(err)
	}
	if got := flagsAfterRestart(); got != "false false" {
		t.Errorf("the GPU-failed and node-unfit flags after a host reboot are %q, want \"false false\"", got)
	}
	if got := k.clearFaults("g1"); len(got) != 1 || k.formatDeviceHealth() != "g0 ok, g1 ok" || len(k.readStoredFaults(t).Faults) != 0 {
		t.Errorf("clearFaults(g1) = %v and left the health %q and the stored faults %+v, want 1 fault cleared and none left",
			got, k.formatDeviceHealth(), k.readStoredFaults(t))
	}
}

func TestGPUUsedByUnmanagedProcessIsUnavailable(t *testing.T) {
	k := newMonitorHarness(t, MonitorOptions{})
	use := device.Usage{Processes: []device.ProcessUsage{{DeviceID: "g0", PID: 7, MemoryBytes: 9 << 30}, {DeviceID: "g1", PID: 8, MemoryBytes: 9 << 30}}}
	ours := func(pid int) bool { return pid == 8 }
	now := time.Now()
	k.ObserveDeviceUsage(use, ours, now)
	if got := k.formatDeviceHealth(); got != "g0 ok, g1 ok" {
		t.Errorf("the device health after one sample is %q, want \"g0 ok, g1 ok\"", got)
	}
	k.ObserveDeviceUsage(use, ours, now)
	if got := k.formatDeviceHealth(); got != "g0 blocked, g1 ok" {
		t.Errorf("the device health after two samples is %q, want \"g0 blocked, g1 ok\"", got)
	}
	s := k.buildNodeSample(now)
	if len(s.Devices) != 2 || s.Devices[0].StrangerBytes != 9<<30 || s.Devices[1].StrangerBytes != 0 || s.Devices[1].MemoryUsedBytes != 9<<30 || s.Devices[0].Percent != -1 ||
		s.DiskFreeBytes <= 0 || s.MemoryAvailableBytes <= 0 {
		t.Errorf("buildNodeSample() = %v, want 9 GiB of foreign usage on g0, 9 GiB of task usage on g1, and free disk and memory", s)
	}
	k.SetInventory(device.Inventory{Devices: []*pb.Device{newTestGPU("g0", ""), newTestGPU("g1", "")}})
	if got := k.formatDeviceHealth(); got != "g0 blocked, g1 ok" {
		t.Errorf("the device health after another probe is %q, want \"g0 blocked, g1 ok\"", got)
	}
	k.ObserveDeviceUsage(device.Usage{}, ours, now)
	k.ObserveDeviceUsage(device.Usage{}, ours, now)
	if got := k.formatDeviceHealth(); got != "g0 ok, g1 ok" {
		t.Errorf("the device health after the foreign processes exited is %q, want \"g0 ok, g1 ok\"", got)
	}
	if s := k.buildNodeSample(now.Add(time.Hour)); len(s.Devices) != 0 {
		t.Errorf("buildNodeSample() with hour-old usage = %v, want no device samples", s)
	}
}

func TestMIGPartitioningRequiresOptInAndIdleGPU(t *testing.T) {
	nobody := func(context.Context, map[string]bool) (string, error) { return "", nil }
	k := newMonitorHarness(t, MonitorOptions{})
	_, err := k.partitionGPU(context.Background(), "g0", []string{"1g.10gb"}, nobody)
	if err == nil || err.Error() != "MIG partitioning is disabled on node n1 (hint: start the node's agent with --allow-mig)" {
		t.Errorf("partitionGPU() without --allow-mig returned %v, want \"MIG partitioning is disabled\" with a hint", err)
	}
	k = newMonitorHarness(t, MonitorOptions{AllowMIG: true})
	for _, c := range []struct{ gpu, profile, want string }{
		{"g0", "1g", `profiles: "1g" is not a MIG profile such as 1g.10gb`}, {"g9", "1g.10gb", `device_id: node n1 has no GPU "g9"`},
	} {
		if _, err := k.partitionGPU(context.Background(), c.gpu, []string{c.profile}, nobody); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("partitionGPU() returned %v, want an error that contains %q", err, c.want)
		}
	}
	during := ""
	held := func(_ context.Context, parts map[string]bool) (string, error) {
		during = k.formatDeviceHealth() + ": " + k.RejectionReason(assignmentWithDevice("g0"))
		return "j-1.e1.r0", nil
	}
	if _, err := k.partitionGPU(context.Background(), "g0", nil, held); err == nil || !strings.Contains(err.Error(), "task j-1.e1.r0 is using GPU g0 of node n1") {
		t.Errorf("partitionGPU() on a busy GPU returned %v, want an error that names task j-1.e1.r0", err)
	}
	if during != "g0 blocked, g1 ok: device g0 of node n1 is being partitioned" || k.formatDeviceHealth() != "g0 ok, g1 ok" || len(k.driver.divided) != 0 {
		t.Errorf("the health is %q during and %q after a rejected partitioning (driver calls: %v), want g0 blocked only during it and no calls",
			during, k.formatDeviceHealth(), k.driver.divided)
	}
	devices, err := k.partitionGPU(context.Background(), "g0", []string{"1g.10gb"}, nobody)
	if err != nil || len(devices) != 1 || devices[0].Id != "m1" || k.formatDeviceHealth() != "g1 ok, m1 ok" {
		t.Errorf("partitionGPU() = %v, %v and left the health %q; want g0 replaced by the healthy slice m1", devices, err, k.formatDeviceHealth())
	}
	if got := k.RejectionReason(assignmentWithDevice("g0")); got != "node n1 no longer has device g0" || k.RejectionReason(assignmentWithDevice("m1")) != "" {
		t.Errorf("RejectionReason() for the partitioned GPU = %q, want \"node n1 no longer has device g0\", and none for its slice", got)
	}
	k.driver.fails = errors.New("in use")
	if _, err := k.partitionGPU(context.Background(), "g0", nil, nobody); err == nil {
		t.Error("partitionGPU() succeeded with an unresponsive driver, want an error")
	}
}

func assignmentWithDevice(id string) *pb.Assignment {
	return &pb.Assignment{Allocation: &pb.Allocation{Devices: []*pb.DeviceGrant{{DeviceId: id}}}}
}

// A node with a full disk reports itself as unfit and starts no tasks. It accepts tasks again once
// there is free space.
func TestNodeRejectsTasksWhileDiskIsFull(t *testing.T) {
	k := newMonitorHarness(t, MonitorOptions{})
	k.updateDiskStatus(device.DiskStats{Bytes: 100 << 30})
	if got := k.formatDeviceHealth(); got != "g0 ok, g1 ok, unfit" {
		t.Errorf("the node status with a full disk is %q, want \"g0 ok, g1 ok, unfit\"", got)
	}
	want := "node n1 accepts no new tasks: the disk is full: 0 MiB of 102400 MiB are free, but 256 MiB are required; free space in the agent's data directory"
	if got := k.RejectionReason(assignmentWithDevice("g0")); got != want {
		t.Errorf("RejectionReason() with a full disk = %q, want %q", got, want)
	}
	k.updateDiskStatus(device.DiskStats{Bytes: 100 << 30, FreeBytes: 50 << 30})
	if got := k.formatDeviceHealth() + k.RejectionReason(assignmentWithDevice("g0")); got != "g0 ok, g1 ok" {
		t.Errorf("the node status after space was freed is %q, want \"g0 ok, g1 ok\" and no rejection", got)
	}
}

func TestOnlyFullDiskAcceptsTaskWithVolume(t *testing.T) {
	k := newMonitorHarness(t, MonitorOptions{})
	task := &pb.Assignment{Volumes: []*pb.AssignedVolume{{}}}
	for _, isReadOnly := range []bool{false, true, false} {
		k.updateDiskStatus(device.DiskStats{Bytes: 100 << 30, ReadOnly: isReadOnly})
		if got := k.RejectionReason(task); (got != "") != isReadOnly {
			t.Errorf("RejectionReason() with ReadOnly=%t = %q, want a rejection only for a read-only disk", isReadOnly, got)
		}
		if got := k.Record.Current().OnlyDiskFull; got == isReadOnly {
			t.Errorf("OnlyDiskFull with ReadOnly=%t is %t, want %t", isReadOnly, got, !isReadOnly)
		}
	}
	k.selfTestFailure = "a self-test has failed"
	k.publishIfChanged()
	if k.Record.Current().OnlyDiskFull {
		t.Error("OnlyDiskFull after a failed self-test is true, want false")
	}
}
