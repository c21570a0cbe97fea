package agent

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/agent/device"
	"llmos/agent/device/xid"
	"llmos/agent/health"
	"llmos/agent/nodestatus"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

// faulty is a fake GPU driver that reports the XID errors that a test injects.
type faulty struct {
	mu     sync.Mutex
	events []device.XIDEvent
}

func (f *faulty) Name() string { return "faulty" }

func (f *faulty) Probe(context.Context) ([]*pb.Device, error) { return nil, nil }

func (f *faulty) Events(context.Context) ([]device.XIDEvent, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := f.events
	f.events = nil
	return out, nil
}

// occur queues an XID error, which the driver reports at the next poll.
func (f *faulty) occur(id string, xid uint32, at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.events = append(f.events, device.XIDEvent{DeviceID: id, XID: xid, At: at})
}

func holding(id string) *pb.Assignment {
	a := shellTask(first, "sleep 60")
	a.Allocation.Devices = []*pb.DeviceGrant{whole(id)}
	return a
}

// newFaultyRig returns a rig with the devices g0 and g1, and the fake driver of those devices.
func newFaultyRig(t *testing.T) (*rig, *faulty) {
	t.Helper()
	dir, err := datadir.Open(t.TempDir(), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })
	driver, mail := &faulty{}, newEventQueue()
	devices := nodestatus.NewMonitor(nodestatus.MonitorOptions{Node: &pb.Node{Id: "n-1", Name: "n1"}, Dir: dir, Log: quiet, Probers: []device.Prober{driver},
		InitialInventory: device.Inventory{Devices: []*pb.Device{{Id: "g0", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}, {Id: "g1", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}}},
		OnDevicesFailed:  func(orders []health.StopOrder) { mail.post(devicesFailedEvent{orders}) }})
	return newRigWith(t, t.TempDir(), devices, mail), driver
}

// TestHardwareXIDStopsTaskGracefully checks that a hardware XID error stops the GPU's task with its
// grace period, and that the task is reported as stopped rather than failed.
func TestHardwareXIDStopsTaskGracefully(t *testing.T) {
	r, driver := newFaultyRig(t)
	a := holding("g0")
	a.Role.Command[2] = "trap 'echo saved; exit 0' TERM; while :; do sleep 0.05; done"
	r.desire(a)
	r.await(first, running)
	driver.occur("g0", 48, time.Now())
	r.supervisor.devices.PollDeviceErrors(context.Background(), time.Second)
	report := r.await(first, stopped, failed, succeeded)
	if report.GetState() != stopped || report.GetReason() != (xid.Table{}).Lookup(48).String()+" on device g0" {
		t.Errorf("%v", report)
	}
}

// TestApplicationXIDFailsTask checks that an XID error caused by the task's program counts as a
// failure of the task.
func TestApplicationXIDFailsTask(t *testing.T) {
	r, driver := newFaultyRig(t)
	r.desire(holding("g0"))
	r.await(first, running)
	driver.occur("g0", 39, time.Now())
	r.supervisor.devices.PollDeviceErrors(context.Background(), time.Second)
	reason := (xid.Table{}).Lookup(39).String() + " on device g0"
	if report := r.await(first, stopped, failed, succeeded); report.GetState() != failed || report.GetReason() != reason {
		t.Errorf("%v, want failed: %s", report, reason)
	}
}

// TestTaskFailureAfterXIDIsBlamedOnDevice checks that a task is not blamed if it fails right after
// an XID error on its device, but is blamed for an unrelated failure.
func TestTaskFailureAfterXIDIsBlamedOnDevice(t *testing.T) {
	r, driver := newFaultyRig(t)
	end := filepath.Join(t.TempDir(), "end")
	a := holding("g0")
	a.Role.Command[2] = "while [ ! -e " + end + " ]; do sleep 0.02; done; exit 3"
	r.desire(a)
	r.await(first, running)
	driver.occur("g0", 74, time.Now()) // XID 74 drains the device but does not stop the task.
	touch(t, end)
	report := r.await(first, stopped, failed)
	if report.GetState() != stopped || !strings.HasSuffix(report.GetReason(), "on device g0, and the task failed: exit 3") {
		t.Errorf("%v", report)
	}
	other := holding("g1")
	other.Task.Id, other.Task.Epoch, other.Allocation.TaskId, other.Attempt.Epoch = second, 2, second, 2
	other.Role.Command[2] = "exit 3"
	r.desire(other)
	if report := r.await(second, stopped, failed); report.GetState() != failed || report.GetReason() != "exit 3" {
		t.Errorf("%v", report)
	}
}

// TestXIDOnSharedGPUStopsNoTask covers a GPU that two tasks share. The agent cannot determine which
// task caused the error.
func TestXIDOnSharedGPUStopsNoTask(t *testing.T) {
	r, driver := newFaultyRig(t)
	dir := t.TempDir()
	a, b := holding("g0"), holding("g0")
	const other = "j-2.e1.r0"
	b.Task.Id, b.Task.JobId, b.Allocation.TaskId, b.Attempt.JobId = other, "j-2", other, "j-2"
	for _, half := range []*pb.Assignment{a, b} {
		half.Allocation.Devices = []*pb.DeviceGrant{{DeviceId: "g0", ShareMilli: 500, MemoryBytes: 40 * gib}}
	}
	a.Role.Command[2] = "while [ ! -e " + dir + "/a ]; do sleep 0.02; done"
	b.Role.Command[2] = "while [ ! -e " + dir + "/b ]; do sleep 0.02; done"
	r.desire(a)
	r.await(first, running)
	r.desire(a, b)
	r.await(other, running)
	driver.occur("g0", 39, time.Now())
	r.supervisor.devices.PollDeviceErrors(context.Background(), time.Second)
	for name, id := range map[string]string{"a": first, "b": other} {
		touch(t, filepath.Join(dir, name))
		if report := r.await(id, stopped, failed, succeeded); report.GetState() != succeeded {
			t.Errorf("%v", report)
		}
	}
}

// TestGPUDriverFailureKeepsTasksRunning checks that a running task completes normally when the GPU
// driver is updated, stops responding or disappears.
func TestGPUDriverFailureKeepsTasksRunning(t *testing.T) {
	r, _ := newFaultyRig(t)
	end := filepath.Join(t.TempDir(), "end")
	a := holding("g0")
	a.Role.Command[2] = "while [ ! -e " + end + " ]; do sleep 0.02; done"
	r.desire(a)
	r.await(first, running)
	for _, now := range [][]*pb.Device{
		{{Id: "g0", Health: pb.DeviceHealth_DEVICE_HEALTH_STALE, Reason: "the driver was updated"}},
		{{Id: "g0", Health: pb.DeviceHealth_DEVICE_HEALTH_FAILED, Reason: "it has fallen off the bus"}},
		{},
	} {
		r.supervisor.devices.SetInventory(device.Inventory{Devices: now})
	}
	touch(t, end)
	if report := r.await(first, stopped, failed, succeeded); report.GetState() != succeeded {
		t.Errorf("%v", report)
	}
}

// TestTaskWithMissingDeviceIsNotStarted checks that a task whose allocated device has disappeared
// is reported as stopped, so the job does not use up a retry.
func TestTaskWithMissingDeviceIsNotStarted(t *testing.T) {
	r, _ := newFaultyRig(t)
	r.desire(holding("g7"))
	if report := r.await(first, stopped, failed, running); report.GetState() != stopped || report.GetReason() != "node n1 no longer has device g7" {
		t.Errorf("%v", report)
	}
}

func touch(t *testing.T, path string) {
	t.Helper()
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}
