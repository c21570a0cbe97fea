package agent

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"llmos/agent/exec"
)

// TestUsageSamplerReportsCPUDiskAndDeviceUsage checks that rates need two samples, that task
// directories are scanned only periodically, and that finished tasks are forgotten.
func TestUsageSamplerReportsCPUDiskAndDeviceUsage(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "a"), make([]byte, 1000), 0o600); err != nil {
		t.Fatal(err)
	}
	used := exec.Usage{CPUNanos: 7e9, MemoryBytes: 1 << 20}
	targets := []sampleTarget{{id: "job.e1.r0", cgroup: "slot", dir: dir, diskQuota: 1200}, {id: "no-cgroup", diskQuota: 1 << 30}}
	var got []usageSampleEvent
	forgotten := 0
	s := usageSampler{readUsage: func(_, cgroup string) (exec.Usage, bool) { return used, cgroup != "" }, forget: func(string) { forgotten++ },
		targets: func() []sampleTarget { return targets }, states: map[string]*taskSampleState{}, diskQuotaUsed: new(atomic.Int64),
		post: func(n event) bool { got = append(got, n.(usageSampleEvent)); return true }}
	at := time.UnixMilli(1_000_000)
	s.sampleAllTasks(at)
	if len(got) != 0 {
		t.Fatalf("the first sampleAllTasks() posted %v, want no sample", got)
	}
	used = exec.Usage{CPUNanos: 17e9, MemoryBytes: 2 << 20}
	if err := os.WriteFile(filepath.Join(dir, "b"), make([]byte, 500), 0o600); err != nil {
		t.Fatal(err)
	}
	s.sampleAllTasks(at.Add(5 * time.Second))
	if len(got) != 1 || got[0].id != "job.e1.r0" || got[0].sample.CpuMilli != 2000 || got[0].sample.MemoryBytes != 2<<20 || got[0].sample.DiskBytes != 1000 {
		t.Fatalf("the second sampleAllTasks() posted %v, want one sample of job.e1.r0 with 2 CPUs, 2 MiB of memory and 1000 bytes of disk", got)
	}
	for i := 2; i <= samplesPerDiskScan; i++ {
		s.sampleAllTasks(at.Add(time.Duration(5*i) * time.Second))
	}
	if held := s.diskQuotaUsed.Load(); held != 1200 {
		t.Errorf("diskQuotaUsed = %d, want the task's whole quota of 1200", held)
	}
	if last := got[len(got)-1].sample; last.DiskBytes != 1500 || last.CpuMilli != 0 || last.GpuPercent != -1 || last.GpuMemoryBytes != 0 {
		t.Errorf("sample after a disk scan = %v, want 1500 bytes of disk, no CPU use and unknown GPU use", last)
	}
	s.deviceUsage = func(id string, _ time.Time) (taskDeviceUsage, bool) {
		return taskDeviceUsage{memoryBytes: 5 << 30, percent: 40}, id == "job.e1.r0"
	}
	s.sampleAllTasks(at.Add(50 * time.Second))
	if last := got[len(got)-1].sample; last.GpuMemoryBytes != 5<<30 || last.GpuPercent != 40 {
		t.Errorf("sample with device usage = %v, want 5 GiB of GPU memory and GPU utilization 40", last)
	}
	s.deviceUsage = func(string, time.Time) (taskDeviceUsage, bool) { return taskDeviceUsage{}, false }
	s.sampleAllTasks(at.Add(55 * time.Second))
	if last := got[len(got)-1].sample; last.GpuMemoryBytes != 5<<30 || last.GpuPercent != -1 {
		t.Errorf("sample while device usage is unknown = %v, want the last GPU memory of 5 GiB and GPU utilization -1", last)
	}
	targets = nil
	s.sampleAllTasks(at.Add(time.Minute))
	if len(s.states) != 0 || forgotten != 1 {
		t.Errorf("the sampler tracks %d tasks and called forget %d times after all tasks ended, want 0 and 1", len(s.states), forgotten)
	}
}

// TestIORateTrackerHandlesUnknownAndResetCounters checks that an unknown counter is not treated as
// zero. A counter that drops for one sample means that an exited process's usage is moving to its
// parent. A counter that stays lower has been reset.
func TestIORateTrackerHandlesUnknownAndResetCounters(t *testing.T) {
	var f ioRateTracker
	for i, step := range []struct {
		now     exec.IOCounters
		in, out int64 // -1 means unknown
	}{
		{exec.IOCounters{}, -1, -1},
		{exec.IOCounters{In: 1000, Out: 50, Known: true}, -1, -1},
		{exec.IOCounters{In: 2000, Out: 50, Known: true}, 200, 0},
		{exec.IOCounters{In: 500, Out: 60, Known: true}, 0, 2},
		{exec.IOCounters{In: 2500, Out: 60, Known: true}, 100, 0},
		{exec.IOCounters{In: 400, Out: 10, Known: true}, 0, 0},
		{exec.IOCounters{In: 450, Out: 10, Known: true}, 0, 0},
		{exec.IOCounters{In: 550, Out: 10, Known: true}, 20, 0},
		{exec.IOCounters{}, -1, -1},
		{exec.IOCounters{In: 600, Out: 10, Known: true}, -1, -1},
	} {
		r := f.updateRate(step.now, 5*time.Second)
		if step.in < 0 != (r == nil) || r != nil && (r.InBytesPerS != step.in || r.OutBytesPerS != step.out) {
			t.Errorf("step %d: updateRate() = %v, want %d in and %d out", i, r, step.in, step.out)
		}
	}
}
