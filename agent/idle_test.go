package agent

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/interactive"
)

// TestCPUOrGPUActivityPreventsIdleTimeout checks that a task without user interaction is not
// stopped as idle while it uses the CPU or its devices.
func TestCPUOrGPUActivityPreventsIdleTimeout(t *testing.T) {
	now, used, percent, ended := time.Unix(1000, 0), exec.Usage{}, int32(0), ""
	visits := interactive.NewIdleTracker(func() time.Time { return now })
	s := usageSampler{readUsage: func(string, string) (exec.Usage, bool) { return used, true }, forget: func(string) {}, states: map[string]*taskSampleState{}, diskQuotaUsed: new(atomic.Int64),
		targets: func() []sampleTarget {
			return []sampleTarget{{id: "a", dir: t.TempDir(), idleTimeout: 3 * time.Second}}
		},
		deviceUsage: func(string, time.Time) (taskDeviceUsage, bool) { return taskDeviceUsage{percent: percent}, true }}
	s.post = func(n event) bool {
		if n, ok := n.(taskViolationEvent); ok {
			ended += n.reason
		}
		return true
	}
	s.idleReaper = &idleReaper{tracker: visits, post: s.post}
	sample := func(cpu time.Duration, gpu int32) {
		now, percent = now.Add(sampleInterval), gpu
		used.CPUNanos += int64(cpu)
		s.sampleAllTasks(now)
	}
	sample(0, 0)
	sample(time.Second, 0)
	sample(0, 90)
	if ended != "" {
		t.Errorf("the sampler stopped a busy task with the reason %q, want it to keep running", ended)
	}
	sample(sampleInterval/100, 1)
	if !strings.Contains(ended, "no running command for 3s") {
		t.Errorf("the stop reason of an idle task = %q, want it to name the idle timeout of 3s", ended)
	}
}
