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
)

const gib = 1 << 30

func part(id string, bytes int64) *pb.DeviceGrant {
	return &pb.DeviceGrant{DeviceId: id, ShareMilli: 250, MemoryBytes: bytes}
}

func whole(id string) *pb.DeviceGrant {
	return &pb.DeviceGrant{DeviceId: id, ShareMilli: 1000, MemoryBytes: 80 * gib}
}

// watched is a deviceUsageMonitor whose tasks and device usage the test controls.
type watched struct {
	*deviceUsageMonitor
	tasks    []sampleTarget
	use      device.Usage
	fails    error
	looks    int
	ended    []taskViolationEvent
	warnings []taskWarningEvent
	clock    time.Time
}

func newWatched(tasks ...sampleTarget) *watched {
	w := &watched{tasks: tasks, clock: time.Unix(1000, 0)}
	w.deviceUsageMonitor = &deviceUsageMonitor{log: quiet, deviceMemory: func(string) int64 { return 80 * gib },
		targets:   func() []sampleTarget { return w.tasks },
		readUsage: func(context.Context) (device.Usage, error) { w.looks++; return w.use, w.fails },
		ownerLookup: func(dirs []string) func(int) (string, bool) {
			return func(pid int) (string, bool) { // PIDs 100 to 199 belong to task directory /1, and so on.
				dir := "/" + strconv.Itoa(pid/100)
				return dir, slices.Contains(dirs, dir)
			}
		},
		post: func(n event) bool {
			switch n := n.(type) {
			case taskViolationEvent:
				w.ended = append(w.ended, n)
			case taskWarningEvent:
				w.warnings = append(w.warnings, n)
			}
			return true
		}}
	return w
}

func (w *watched) step(n int) {
	for range n {
		w.clock = w.clock.Add(sharedDevicePollInterval)
		w.pollIfDue(context.Background(), w.clock)
	}
}

func TestMonitorStopsTaskOverGPUMemoryLimit(t *testing.T) {
	w := newWatched(sampleTarget{id: "a", dir: "/1", grants: []*pb.DeviceGrant{part("g", 10*gib)}},
		sampleTarget{id: "b", dir: "/2", grants: []*pb.DeviceGrant{part("g", 10*gib)}}, sampleTarget{id: "c", dir: "/3"})
	w.use.Processes = []device.ProcessUsage{{DeviceID: "g", PID: 100, MemoryBytes: 6 * gib}, {DeviceID: "g", PID: 101, MemoryBytes: 6 * gib},
		{DeviceID: "g", PID: 200, MemoryBytes: 9 * gib}, {DeviceID: "g", PID: 900, MemoryBytes: 50 * gib}, {DeviceID: "g", PID: 300, MemoryBytes: 20 * gib}}
	w.step(1)
	if len(w.ended) != 0 {
		t.Fatalf("one look ends %v", w.ended)
	}
	w.fails = errors.New("the driver is silent")
	w.step(3)
	w.fails = nil
	w.step(1)
	if len(w.ended) != 0 {
		t.Fatalf("looks that are not in a row end %v", w.ended)
	}
	w.step(1)
	if want := (taskViolationEvent{"a", "used 12 GiB of memory on device g, but only 10 GiB was allocated"}); len(w.ended) != 1 || w.ended[0] != want {
		t.Fatalf("%v, want %v", w.ended, want)
	}
	if u, ok := w.deviceUsageMonitor.latestUsage("b", w.clock); !ok || u.memoryBytes != 9*gib || u.percent != percentUnknown {
		t.Errorf("b holds %+v (%v)", u, ok)
	}
	if _, ok := w.deviceUsageMonitor.latestUsage("c", w.clock); ok {
		t.Error("a task without devices has a use of devices")
	}
}

func TestMonitorPollsGPUUsageOnlyAsNeeded(t *testing.T) {
	w := newWatched(sampleTarget{id: "c", dir: "/3"})
	w.step(10)
	if w.looks != 0 {
		t.Errorf("%d looks without a device", w.looks)
	}
	w.tasks = []sampleTarget{{id: "a", dir: "/1", grants: []*pb.DeviceGrant{whole("g"), whole("h")}}}
	w.use = device.Usage{Metrics: map[string]device.Metrics{"g": {UtilizationPercent: 90}, "h": {UtilizationPercent: 40}}, Processes: []device.ProcessUsage{
		{DeviceID: "g", PID: 100, MemoryBytes: 70 * gib}, {DeviceID: "h", PID: 100, MemoryBytes: 79 * gib}}}
	w.step(30) // Thirty poll intervals simulate one minute.
	if w.looks != 10 {
		t.Errorf("%d looks in a minute at whole devices, want one each 6 s", w.looks)
	}
	if u, ok := w.deviceUsageMonitor.latestUsage("a", w.clock); !ok || u.memoryBytes != 149*gib || u.percent != 65 || len(w.ended) != 0 {
		t.Errorf("%+v (%v), ended %v", u, ok, w.ended)
	}
	if _, ok := w.deviceUsageMonitor.latestUsage("a", w.clock.Add(time.Minute)); ok {
		t.Error("a look of a minute ago is taken for news")
	}
	before := w.looks
	w.tasks[0].grants[0] = part("g", 80*gib)
	w.step(10)
	if w.looks-before != 10 {
		t.Errorf("%d looks in 10 turns with a part of a device", w.looks-before)
	}
	if u, _ := w.deviceUsageMonitor.latestUsage("a", w.clock); u.percent != percentUnknown {
		t.Errorf("a task on a shared device is busy for %d %%", u.percent)
	}
}

// TestGPUMemoryOveruseFailsTask runs a real task, so the monitor has to attribute a real child
// process to that task.
func TestGPUMemoryOveruseFailsTask(t *testing.T) {
	r := newRig(t, t.TempDir())
	pidFile := filepath.Join(t.TempDir(), "pid")
	a := shellTask(first, "sh -c 'echo $$ > "+pidFile+".new; mv "+pidFile+".new "+pidFile+"; exec sleep 60' & wait")
	a.Allocation.Devices = []*pb.DeviceGrant{part("g", gib)}
	r.desire(a)
	r.await(first, running)
	// The supervisor sends the report before it publishes the snapshot that the monitor reads.
	eventually(t, "the task is a sample target", func() bool { return len(r.supervisor.sampleTargets()) == 1 })
	pid := 0
	eventually(t, "the child's number", func() bool {
		text, err := os.ReadFile(pidFile)
		if err == nil {
			pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err == nil
	})
	f := &deviceUsageMonitor{log: quiet, deviceMemory: func(string) int64 { return 0 }, ownerLookup: newPIDOwnerLookup, targets: r.supervisor.sampleTargets, post: r.supervisor.post,
		readUsage: func(context.Context) (device.Usage, error) {
			return device.Usage{Processes: []device.ProcessUsage{{DeviceID: "g", PID: pid, MemoryBytes: 3 * gib}, {DeviceID: "g", PID: os.Getpid(), MemoryBytes: 9 * gib}}}, nil
		}}
	at := time.Unix(1000, 0)
	for range resourcepolicy.MinConsecutiveOveruses {
		f.pollIfDue(context.Background(), at)
	}
	r.supervisor.post(taskViolationEvent{"nobody", "no such task"})
	report := r.await(first, failed, stopped, succeeded)
	if report.GetState() != failed || report.GetReason() != "used 3 GiB of memory on device g, but only 1 GiB was allocated" || report.GetExitCode() != 137 {
		t.Errorf("report %v", report)
	}
}
