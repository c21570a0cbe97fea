package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/agent/device"
	"llmos/agent/resourcepolicy"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

const gib = 1 << 30

func fractionalGPUGrant(id string, bytes int64) *pb.DeviceGrant {
	return &pb.DeviceGrant{DeviceId: id, ShareMilli: 250, MemoryBytes: bytes}
}

func wholeGPUGrant(id string) *pb.DeviceGrant {
	return &pb.DeviceGrant{DeviceId: id, ShareMilli: 1000, MemoryBytes: 80 * gib}
}

// testUsageMonitor is a deviceUsageMonitor whose tasks and device usage the test controls.
type testUsageMonitor struct {
	*deviceUsageMonitor
	tasks      []sampleTarget
	use        device.Usage
	readErr    error
	polls      int
	violations []taskViolationEvent
	warnings   []taskWarningEvent
	clock      time.Time
}

func newTestUsageMonitor(tasks ...sampleTarget) *testUsageMonitor {
	w := &testUsageMonitor{tasks: tasks, clock: time.Unix(1000, 0)}
	w.deviceUsageMonitor = &deviceUsageMonitor{log: discardLogger, deviceMemory: func(string) int64 { return 80 * gib },
		targets:   func() []sampleTarget { return w.tasks },
		readUsage: func(context.Context) (device.Usage, error) { w.polls++; return w.use, w.readErr },
		ownerLookup: func(dirs []string) func(int) (string, bool) {
			return func(pid int) (string, bool) { // PIDs 100 to 199 belong to task directory /1, and so on.
				dir := "/" + strconv.Itoa(pid/100)
				return dir, slices.Contains(dirs, dir)
			}
		},
		post: func(n event) bool {
			switch n := n.(type) {
			case taskViolationEvent:
				w.violations = append(w.violations, n)
			case taskWarningEvent:
				w.warnings = append(w.warnings, n)
			}
			return true
		}}
	return w
}

func (w *testUsageMonitor) advanceIntervals(n int) {
	for range n {
		w.clock = w.clock.Add(sharedDevicePollInterval)
		w.pollIfDue(context.Background(), w.clock)
	}
}

func TestMonitorStopsTaskOverGPUMemoryLimit(t *testing.T) {
	w := newTestUsageMonitor(sampleTarget{id: "a", dir: "/1", grants: []*pb.DeviceGrant{fractionalGPUGrant("g", 10*gib)}},
		sampleTarget{id: "b", dir: "/2", grants: []*pb.DeviceGrant{fractionalGPUGrant("g", 10*gib)}}, sampleTarget{id: "c", dir: "/3"})
	w.use.Processes = []device.ProcessUsage{{DeviceID: "g", PID: 100, MemoryBytes: 6 * gib}, {DeviceID: "g", PID: 101, MemoryBytes: 6 * gib},
		{DeviceID: "g", PID: 200, MemoryBytes: 9 * gib}, {DeviceID: "g", PID: 900, MemoryBytes: 50 * gib}, {DeviceID: "g", PID: 300, MemoryBytes: 20 * gib}}
	w.advanceIntervals(1)
	if len(w.violations) != 0 {
		t.Fatalf("the monitor stopped %v after one poll over the limit, want no task stopped", w.violations)
	}
	w.readErr = errors.New("the driver is silent")
	w.advanceIntervals(3)
	w.readErr = nil
	w.advanceIntervals(1)
	if len(w.violations) != 0 {
		t.Fatalf("the monitor stopped %v after nonconsecutive polls over the limit, want no task stopped", w.violations)
	}
	w.advanceIntervals(1)
	if want := (taskViolationEvent{"a", "used 12 GiB of memory on device g, but only 10 GiB was allocated"}); len(w.violations) != 1 || w.violations[0] != want {
		t.Fatalf("the monitor posted the violations %v, want only %v", w.violations, want)
	}
	if u, ok := w.deviceUsageMonitor.latestUsage("b", w.clock); !ok || u.memoryBytes != 9*gib || u.percent != percentUnknown {
		t.Errorf("latestUsage(b) = %+v, %v; want 9 GiB and an unknown utilization", u, ok)
	}
	if _, ok := w.deviceUsageMonitor.latestUsage("c", w.clock); ok {
		t.Error("latestUsage(c) returned usage for a task without devices, want none")
	}
}

func TestMonitorPollsGPUUsageOnlyAsNeeded(t *testing.T) {
	w := newTestUsageMonitor(sampleTarget{id: "c", dir: "/3"})
	w.advanceIntervals(10)
	if w.polls != 0 {
		t.Errorf("the monitor polled %d times while no task had a device, want 0", w.polls)
	}
	w.tasks = []sampleTarget{{id: "a", dir: "/1", grants: []*pb.DeviceGrant{wholeGPUGrant("g"), wholeGPUGrant("h")}}}
	w.use = device.Usage{Metrics: map[string]device.Metrics{"g": {UtilizationPercent: 90}, "h": {UtilizationPercent: 40}}, Processes: []device.ProcessUsage{
		{DeviceID: "g", PID: 100, MemoryBytes: 70 * gib}, {DeviceID: "h", PID: 100, MemoryBytes: 79 * gib}}}
	w.advanceIntervals(30) // Thirty poll intervals simulate one minute.
	if w.polls != 10 {
		t.Errorf("the monitor polled whole devices %d times in a minute, want 10", w.polls)
	}
	if u, ok := w.deviceUsageMonitor.latestUsage("a", w.clock); !ok || u.memoryBytes != 149*gib || u.percent != 65 || len(w.violations) != 0 {
		t.Errorf("latestUsage(a) = %+v, %v, with the violations %v; want 149 GiB, utilization 65 and no violations", u, ok, w.violations)
	}
	if _, ok := w.deviceUsageMonitor.latestUsage("a", w.clock.Add(time.Minute)); ok {
		t.Error("latestUsage(a) returned a sample that is a minute old, want none")
	}
	before := w.polls
	w.tasks[0].grants[0] = fractionalGPUGrant("g", 80*gib)
	w.advanceIntervals(10)
	if w.polls-before != 10 {
		t.Errorf("the monitor polled a shared device %d times in 10 intervals, want 10", w.polls-before)
	}
	if u, _ := w.deviceUsageMonitor.latestUsage("a", w.clock); u.percent != percentUnknown {
		t.Errorf("latestUsage(a) on a shared device has the utilization %d, want unknown", u.percent)
	}
}

// TestGPUMemoryOveruseFailsTask runs a real task, so the monitor has to attribute a real child
// process to that task.
func TestGPUMemoryOveruseFailsTask(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	pidFile := filepath.Join(t.TempDir(), "pid")
	a := shellTask(firstTaskID, "sh -c 'echo $$ > "+pidFile+".new; mv "+pidFile+".new "+pidFile+"; exec sleep 60' & wait")
	a.Allocation.Devices = []*pb.DeviceGrant{fractionalGPUGrant("g", gib)}
	r.assignTasks(a)
	r.waitForState(firstTaskID, stateRunning)
	// The supervisor sends the report before it publishes the snapshot that the monitor reads.
	wait.For(t, "the task to become a sample target", func() bool { return len(r.supervisor.sampleTargets()) == 1 })
	pid := 0
	wait.For(t, "the child's PID file", func() bool {
		text, err := os.ReadFile(pidFile)
		if err == nil {
			pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err == nil
	})
	f := &deviceUsageMonitor{log: discardLogger, deviceMemory: func(string) int64 { return 0 }, ownerLookup: newPIDOwnerLookup, targets: r.supervisor.sampleTargets, post: r.supervisor.post,
		readUsage: func(context.Context) (device.Usage, error) {
			return device.Usage{Processes: []device.ProcessUsage{{DeviceID: "g", PID: pid, MemoryBytes: 3 * gib}, {DeviceID: "g", PID: os.Getpid(), MemoryBytes: 9 * gib}}}, nil
		}}
	at := time.Unix(1000, 0)
	for range resourcepolicy.MinConsecutiveOveruses {
		f.pollIfDue(context.Background(), at)
	}
	r.supervisor.post(taskViolationEvent{"nobody", "no such task"})
	report := r.waitForState(firstTaskID, stateFailed, stateStopped, stateSucceeded)
	if report.GetState() != stateFailed || report.GetReason() != "used 3 GiB of memory on device g, but only 1 GiB was allocated" || report.GetExitCode() != 137 {
		t.Errorf("task report = %v, want FAILED with exit code 137 for using 3 GiB of a 1 GiB allocation", report)
	}
}
