package agent

import (
	"sync/atomic"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
)

// TestUsageLogRecordsAlternateSamples checks that the first sample is logged immediately and then
// every second sample, and that the new usage log is announced only once.
func TestUsageLogRecordsAlternateSamples(t *testing.T) {
	target := sampleTarget{id: "job.e1.r0", cgroup: "slot", recordDir: t.TempDir()}
	targets, announced := []sampleTarget{target}, 0
	s := usageSampler{readUsage: func(string, string) (exec.Usage, bool) { return exec.Usage{MemoryBytes: 7}, true }, forget: func(string) {},
		deviceUsage: func(string, time.Time) (taskDeviceUsage, bool) {
			return taskDeviceUsage{memoryBytes: 9, percent: 40}, true
		},
		targets: func() []sampleTarget { return targets }, states: map[string]*taskSampleState{}, diskQuotaUsed: new(atomic.Int64),
		post: func(event) bool { return true }, onUsageLogCreated: func(string) { announced++ }}
	for i := range 6 {
		s.sampleAllTasks(time.UnixMilli(int64(i) * 5000))
	}
	targets = nil
	s.sampleAllTasks(time.UnixMilli(40_000))
	log := tasklog.NewReader(tasklog.UsageDir(target.recordDir), 0)
	defer log.Close()
	var times []int64
	for {
		c, more, err := log.Next()
		if err != nil {
			t.Fatal(err)
		}
		if !more {
			break
		}
		if string(c.Data) != "@llmos cpu=0 memory=7 gpu=40 gpu_memory=9\n" {
			t.Errorf("usage log line = %q, want cpu=0 memory=7 gpu=40 gpu_memory=9", c.Data)
		}
		times = append(times, c.TimeMS)
	}
	if len(times) != 3 || times[0] != 5000 || times[2] != 25_000 || announced != 1 {
		t.Errorf("the usage log has the timestamps %v and was announced %d times, want 3 lines from 5000 to 25000 and 1 announcement", times, announced)
	}
}
