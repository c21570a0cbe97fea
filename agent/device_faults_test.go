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

// fakeGPUDriver is a fake GPU driver that reports the XID errors that a test injects.
type fakeGPUDriver struct {
	mu     sync.Mutex
	events []device.XIDEvent
}

func (f *fakeGPUDriver) Name() string { return "faulty" }

func (f *fakeGPUDriver) Probe(context.Context) ([]*pb.Device, error) { return nil, nil }

func (f *fakeGPUDriver) Events(context.Context) ([]device.XIDEvent, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := f.events
	f.events = nil
	return out, nil
}

// injectXID queues an XID error, which the driver reports at the next poll.
func (f *fakeGPUDriver) injectXID(id string, xid uint32, at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.events = append(f.events, device.XIDEvent{DeviceID: id, XID: xid, At: at})
}

func taskWithGPU(id string) *pb.Assignment {
	a := shellTask(firstTaskID, "sleep 60")
	a.Allocation.Devices = []*pb.DeviceGrant{wholeGPUGrant(id)}
	return a
}

// newAgentWithFakeGPUs returns an agent with the devices g0 and g1, and their fake driver.
func newAgentWithFakeGPUs(t *testing.T) (*testAgent, *fakeGPUDriver) {
	t.Helper()
	dir, err := datadir.Open(t.TempDir(), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })
	driver, events := &fakeGPUDriver{}, newEventQueue()
	devices := nodestatus.NewMonitor(nodestatus.MonitorOptions{Node: &pb.Node{Id: "n-1", Name: "n1"}, Dir: dir, Log: discardLogger, Probers: []device.Prober{driver},
		InitialInventory: device.Inventory{Devices: []*pb.Device{{Id: "g0", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}, {Id: "g1", Health: pb.DeviceHealth_DEVICE_HEALTH_OK}}},
		OnDevicesFailed:  func(orders []health.StopOrder) { events.post(devicesFailedEvent{orders}) }})
	return newTestAgentWithDevices(t, t.TempDir(), devices, events), driver
}

// TestHardwareXIDStopsTaskGracefully checks that a hardware XID error stops the GPU's task with its
// grace period, and that the task is reported as stopped rather than failed.
func TestHardwareXIDStopsTaskGracefully(t *testing.T) {
	r, driver := newAgentWithFakeGPUs(t)
	a := taskWithGPU("g0")
	a.Role.Command[2] = "trap 'echo saved; exit 0' TERM; echo ready; while :; do sleep 0.05; done"
	r.assignTasks(a)
	r.waitForState(firstTaskID, stateRunning)
	r.waitForReadyLog(firstTaskID)
	driver.injectXID("g0", 48, time.Now())
	r.supervisor.devices.PollDeviceErrors(context.Background(), time.Second)
	report := r.waitForState(firstTaskID, stateStopped, stateFailed, stateSucceeded)
	if report.GetState() != stateStopped || report.GetReason() != (xid.Table{}).Lookup(48).String()+" on device g0" {
		t.Errorf("task report = %v, want STOPPED because of XID 48 on device g0", report)
	}
}

// TestApplicationXIDFailsTask checks that an XID error caused by the task's program counts as a
// failure of the task.
func TestApplicationXIDFailsTask(t *testing.T) {
	r, driver := newAgentWithFakeGPUs(t)
	r.assignTasks(taskWithGPU("g0"))
	r.waitForState(firstTaskID, stateRunning)
	driver.injectXID("g0", 39, time.Now())
	r.supervisor.devices.PollDeviceErrors(context.Background(), time.Second)
	reason := (xid.Table{}).Lookup(39).String() + " on device g0"
	if report := r.waitForState(firstTaskID, stateStopped, stateFailed, stateSucceeded); report.GetState() != stateFailed || report.GetReason() != reason {
		t.Errorf("task report = %v, want FAILED with the reason %q", report, reason)
	}
}

// TestTaskFailureAfterXIDIsBlamedOnDevice checks that a task is not blamed if it fails right after
// an XID error on its device, but is blamed for an unrelated failure.
func TestTaskFailureAfterXIDIsBlamedOnDevice(t *testing.T) {
	r, driver := newAgentWithFakeGPUs(t)
	end := filepath.Join(t.TempDir(), "end")
	a := taskWithGPU("g0")
	a.Role.Command[2] = "while [ ! -e " + end + " ]; do sleep 0.02; done; exit 3"
	r.assignTasks(a)
	r.waitForState(firstTaskID, stateRunning)
	driver.injectXID("g0", 74, time.Now()) // XID 74 drains the device but does not stop the task.
	createEmptyFile(t, end)
	report := r.waitForState(firstTaskID, stateStopped, stateFailed)
	if report.GetState() != stateStopped || !strings.HasSuffix(report.GetReason(), "on device g0, and the task failed: exit 3") {
		t.Errorf("task report = %v, want STOPPED with a reason that names device g0 and exit 3", report)
	}
	other := taskWithGPU("g1")
	other.Task.Id, other.Task.Epoch, other.Allocation.TaskId, other.Attempt.Epoch = secondTaskID, 2, secondTaskID, 2
	other.Role.Command[2] = "exit 3"
	r.assignTasks(other)
	if report := r.waitForState(secondTaskID, stateStopped, stateFailed); report.GetState() != stateFailed || report.GetReason() != "exit 3" {
		t.Errorf("report of the task on the healthy device = %v, want FAILED with exit 3", report)
	}
}

// TestXIDOnSharedGPUStopsNoTask covers a GPU that two tasks share. The agent cannot determine which
// task caused the error.
func TestXIDOnSharedGPUStopsNoTask(t *testing.T) {
	r, driver := newAgentWithFakeGPUs(t)
	dir := t.TempDir()
	a, b := taskWithGPU("g0"), taskWithGPU("g0")
	const other = "j-2.e1.r0"
	b.Task.Id, b.Task.JobId, b.Allocation.TaskId, b.Attempt.JobId = other, "j-2", other, "j-2"
	for _, half := range []*pb.Assignment{a, b} {
		half.Allocation.Devices = []*pb.DeviceGrant{{DeviceId: "g0", ShareMilli: 500, MemoryBytes: 40 * gib}}
	}
	a.Role.Command[2] = "while [ ! -e " + dir + "/a ]; do sleep 0.02; done"
	b.Role.Command[2] = "while [ ! -e " + dir + "/b ]; do sleep 0.02; done"
	r.assignTasks(a)
	r.waitForState(firstTaskID, stateRunning)
	r.assignTasks(a, b)
	r.waitForState(other, stateRunning)
	driver.injectXID("g0", 39, time.Now())
	r.supervisor.devices.PollDeviceErrors(context.Background(), time.Second)
	for name, id := range map[string]string{"a": firstTaskID, "b": other} {
		createEmptyFile(t, filepath.Join(dir, name))
		if report := r.waitForState(id, stateStopped, stateFailed, stateSucceeded); report.GetState() != stateSucceeded {
			t.Errorf("report of a task on the shared GPU = %v, want SUCCEEDED", report)
		}
	}
}

// TestGPUDriverFailureKeepsTasksRunning checks that a running task completes normally when the GPU
// driver is updated, stops responding or disappears.
func TestGPUDriverFailureKeepsTasksRunning(t *testing.T) {
	r, _ := newAgentWithFakeGPUs(t)
	end := filepath.Join(t.TempDir(), "end")
	a := taskWithGPU("g0")
	a.Role.Command[2] = "while [ ! -e " + end + " ]; do sleep 0.02; done"
	r.assignTasks(a)
	r.waitForState(firstTaskID, stateRunning)
	for _, now := range [][]*pb.Device{
		{{Id: "g0", Health: pb.DeviceHealth_DEVICE_HEALTH_STALE, Reason: "the driver was updated"}},
		{{Id: "g0", Health: pb.DeviceHealth_DEVICE_HEALTH_FAILED, Reason: "it has fallen off the bus"}},
		{},
	} {
		r.supervisor.devices.SetInventory(device.Inventory{Devices: now})
	}
	createEmptyFile(t, end)
	if report := r.waitForState(firstTaskID, stateStopped, stateFailed, stateSucceeded); report.GetState() != stateSucceeded {
		t.Errorf("task report after the driver failed = %v, want SUCCEEDED", report)
	}
}

// TestTaskWithMissingDeviceIsNotStarted checks that a task whose allocated device has disappeared
// is reported as stopped, so the job does not use up a retry.
func TestTaskWithMissingDeviceIsNotStarted(t *testing.T) {
	r, _ := newAgentWithFakeGPUs(t)
	r.assignTasks(taskWithGPU("g7"))
	if report := r.waitForState(firstTaskID, stateStopped, stateFailed, stateRunning); report.GetState() != stateStopped || report.GetReason() != "node n1 no longer has device g7" {
		t.Errorf("task report = %v, want STOPPED because device g7 is missing", report)
	}
}

func createEmptyFile(t *testing.T, path string) {
	t.Helper()
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}
