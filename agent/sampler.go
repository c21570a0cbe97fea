package agent

import (
	"context"
	"sync/atomic"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/diskusage"
	pb "llmos/proto/llmos/v1"
)

const (
	sampleInterval     = 5 * time.Second // time between samples of a task
	samplesPerDiskScan = 6               // samples between scans of the task directory
	maxDiskScanFiles   = 20_000          // file limit per scan; beyond it the previous total is kept
)

// sampleTarget describes a running task to the monitors.
type sampleTarget struct {
	id, cgroup, dir string            // cgroup is empty if unknown
	recordDir       string            // directory that contains the task's log
	grants          []*pb.DeviceGrant // read-only
	ports           []int32           // read-only
	diskQuota       int64             // allocated disk space in bytes
	trackActivity   bool              // the task may be part of a training job, so process activity is sampled
	idleTimeout     time.Duration     // idle time after which the task is ended; 0 means no limit
}

// usageSampler measures the resource usage of running tasks. It runs in its own goroutine so that
// directory scans do not block the supervisor loop.
type usageSampler struct {
	readUsage func(dir, cgroup string) (exec.Usage, bool)
	listPIDs  func(dir string) []int // lists the processes of a task that readUsage has measured
	forget    func(dir string)
	targets   func() []sampleTarget
	// Nil if device usage is unavailable.
	deviceUsage   func(id string, now time.Time) (taskDeviceUsage, bool)
	post          func(event) bool
	states        map[string]*taskSampleState
	diskQuotaUsed *atomic.Int64 // bytes that tasks use of their allocated disk space
	idleReaper    *idleReaper   // nil disables idle timeouts
	// Called after a task's first usage log line; nil disables usage logs.
	onUsageLogCreated func(id string)
	round             int
}

// taskSampleState holds a task's counters from the previous sample.
type taskSampleState struct {
	at                time.Time
	cpuNanos          int64
	dir               string
	diskBytes         int64
	ioRates           [2]ioRateTracker // disk and network, in that order
	deviceMemoryBytes int64            // last known device memory use
	usageLog          usageLog
	activity          activityTracker
	round             int
}

// startMonitors starts the goroutines that sample resource usage, poll devices, scan ports and run
// probes.
func (sup *supervisor) startMonitors(ctx context.Context) {
	meter := sup.driver.NewUsageMeter()
	s := usageSampler{readUsage: meter.Read, listPIDs: meter.TaskPIDs, forget: meter.ForgetTask, targets: sup.sampleTargets, post: sup.post, states: map[string]*taskSampleState{}, diskQuotaUsed: &sup.diskQuotaUsed, idleReaper: &idleReaper{tracker: sup.idleTracker, post: sup.post},
		onUsageLogCreated: func(id string) { sup.post(usageLogCreatedEvent{id}) }}
	if sup.readDeviceUsage != nil {
		f := &deviceUsageMonitor{readUsage: sup.readDeviceUsage, ownerLookup: newPIDOwnerLookup, deviceMemory: sup.site.DeviceMemory, targets: sup.sampleTargets, post: sup.post, log: sup.log,
			taskDirs: sup.taskDirs, overrunPolicy: sup.overrunPolicy, meteringSince: time.Now()}
		if sup.devices != nil {
			f.hasDevices, f.onUsage = sup.devices.HasDevices, sup.devices.ObserveDeviceUsage
		}
		s.deviceUsage = f.latestUsage
		sup.work.Go(func() { f.run(ctx) })
	}
	sup.work.Go(func() {
		defer meter.Close()
		s.run(ctx)
	})
	sup.work.Go(func() { sup.watchForeignPorts(ctx) })
	sup.work.Go(func() { sup.probes.run(ctx) })
	sup.work.Go(func() { sup.watchTaskPaths(ctx) })
}

// sampleTargets returns a snapshot of the running tasks.
func (sup *supervisor) sampleTargets() []sampleTarget {
	if l := sup.targetSnapshot.Load(); l != nil {
		return *l
	}
	return nil
}

// taskDirs returns the directories of all tasks that may have processes.
func (sup *supervisor) taskDirs() []string {
	if l := sup.dirSnapshot.Load(); l != nil {
		return *l
	}
	return nil
}

// run samples until ctx is canceled.
func (s *usageSampler) run(ctx context.Context) {
	runPeriodically(ctx, sampleInterval, s.sampleAllTasks)
}

// sampleAllTasks takes one sample of every target.
func (s *usageSampler) sampleAllTasks(now time.Time) {
	s.round++
	held := int64(0)
	for _, target := range s.targets() {
		sample := s.sampleTask(target, now)
		if s.idleReaper != nil {
			s.idleReaper.observeSample(target, sample, s.states[target.id] != nil)
		}
		if sample != nil {
			s.post(usageSampleEvent{id: target.id, sample: sample})
			s.appendUsageLog(target, sample)
		}
		if seen := s.states[target.id]; seen != nil {
			held += min(seen.diskBytes, target.diskQuota)
		}
	}
	s.diskQuotaUsed.Store(held)
	if s.idleReaper != nil {
		s.idleReaper.reapIdleTasks(now)
	}
	for id, seen := range s.states {
		if seen.round != s.round {
			s.forget(seen.dir)
			seen.usageLog.close()
			delete(s.states, id)
		}
	}
}

// sampleTask measures one task. It returns nil if the task cannot be measured, and on the first
// call for a task, because rates need two measurements.
func (s *usageSampler) sampleTask(target sampleTarget, now time.Time) *pb.Sample {
	u, ok := s.readUsage(target.dir, target.cgroup)
	if !ok {
		return nil
	}
	before := s.states[target.id]
	if before == nil {
		before = &taskSampleState{at: now, cpuNanos: u.CPUNanos, dir: target.dir, diskBytes: measureDiskUsage(target.dir, 0), round: s.round}
		before.ioRates[0].updateRate(u.Disk, 0)
		before.ioRates[1].updateRate(u.Network, 0)
		s.states[target.id] = before
		return nil
	}
	elapsed := now.Sub(before.at)
	if elapsed <= 0 {
		return nil
	}
	if s.round%samplesPerDiskScan == 0 {
		before.diskBytes = measureDiskUsage(target.dir, before.diskBytes)
	}
	sample := &pb.Sample{TimeMs: now.UnixMilli(), CpuMilli: max(0, u.CPUNanos-before.cpuNanos) * 1000 / elapsed.Nanoseconds(),
		MemoryBytes: u.MemoryBytes, DiskBytes: before.diskBytes, GpuPercent: percentUnknown,
		Disk: before.ioRates[0].updateRate(u.Disk, elapsed), Network: before.ioRates[1].updateRate(u.Network, elapsed)}
	if target.trackActivity && s.listPIDs != nil {
		before.activity.annotateSample(sample, s.listPIDs(target.dir), elapsed)
	}
	if s.deviceUsage != nil {
		// Keep the last value while device usage is unknown. Reporting 0 would look as if the task
		// had freed its memory.
		if d, ok := s.deviceUsage(target.id, now); ok {
			before.deviceMemoryBytes, sample.GpuPercent = d.memoryBytes, d.percent
		}
		sample.GpuMemoryBytes = before.deviceMemoryBytes
	}
	before.at, before.cpuNanos, before.round = now, u.CPUNanos, s.round
	return sample
}

// ioRateTracker computes I/O rates from a task's cumulative counters.
type ioRateTracker struct {
	last      exec.IOCounters
	decreased bool
}

// updateRate returns the mean rate since the previous call, or nil if it is unknown. The I/O of a
// process that exits during a measurement may be missing from one total and reappear in the next. A
// decrease therefore counts as a counter reset only if it persists.
func (t *ioRateTracker) updateRate(now exec.IOCounters, elapsed time.Duration) *pb.Rate {
	prev := t.last
	if prev.Known && now.Known && (now.In < prev.In || now.Out < prev.Out) && !t.decreased {
		t.decreased = true
		now.In, now.Out = max(now.In, prev.In), max(now.Out, prev.Out)
	} else {
		t.decreased = false
	}
	t.last = now
	if !prev.Known || !now.Known || elapsed <= 0 {
		return nil
	}
	perSecond := func(n int64) int64 { return int64(float64(max(0, n)) / elapsed.Seconds()) }
	return &pb.Rate{InBytesPerS: perSecond(now.In - prev.In), OutBytesPerS: perSecond(now.Out - prev.Out)}
}

// measureDiskUsage returns the total size of the files under dir. It returns before if there are
// too many files to count.
func measureDiskUsage(dir string, before int64) int64 {
	if sum := diskusage.Summarize(dir, maxDiskScanFiles); !sum.Truncated {
		return sum.Bytes
	}
	return before
}
