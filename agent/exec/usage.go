package exec

import (
	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/procfs"
)

// Usage is the resource usage of a task, including processes that have exited.
type Usage struct {
	CPUNanos    int64      // CPU time since the task started
	MemoryBytes int64      // current usage, excluding reclaimable file cache
	Disk        IOCounters // file system reads and writes
	Network     IOCounters // socket traffic since the first UsageMeter.Read
}

// IOCounters holds cumulative byte counts of a task. The counts may decrease when processes exit.
type IOCounters struct {
	In, Out int64
	Known   bool
}

// UsageMeter measures the resource usage of tasks and caches per-task state between calls. It is
// not safe for concurrent use.
type UsageMeter struct {
	hierarchies cgroup.Hierarchies
	traffic     *cgroup.TrafficCounter // nil if the kernel or permissions do not allow BPF counting
	connections connSnapshot
	tasks       map[string]*meteredTask
}

// meteredTask is the cached state of a task whose cgroup has been found.
type meteredTask struct {
	cgroup string
	group  *cgroup.Group
	shim   shimClaim // zero if unknown
	cpu    int64     // CPU time when disk was last updated
	disk   IOCounters

	network IOCounters                  // totals from TCP connection statistics; see networkIO
	sockets map[uint64]procfs.ConnBytes // by inode; nil if connection statistics were never used
}

// NewUsageMeter returns a UsageMeter for the driver's tasks.
func (d *Driver) NewUsageMeter() *UsageMeter {
	m := &UsageMeter{hierarchies: d.hierarchies, tasks: map[string]*meteredTask{}}
	if d.hierarchies.Unified != "" && d.cfg.NodeID != "" {
		var err error
		if m.traffic, err = cgroup.NewTrafficCounter(); err != nil {
			d.cfg.Log.Info("task network metrics on this node include only TCP traffic", "error", err)
		}
	}
	return m
}

// Close releases the BPF programs that count network traffic.
func (m *UsageMeter) Close() {
	if m.traffic != nil {
		m.traffic.Close()
	}
}

// ForgetTask discards the state of the task in dir.
func (m *UsageMeter) ForgetTask(dir string) {
	if t := m.tasks[dir]; t != nil && m.traffic != nil {
		m.traffic.Detach(t.group.Dir)
	}
	delete(m.tasks, dir)
}

// TaskPIDs returns the PIDs of the task in dir. A call to Read for the task must have succeeded
// first.
func (m *UsageMeter) TaskPIDs(dir string) []int { return m.tasks[dir].group.PIDs() }

// Read returns the usage of the task in dir. The slot argument is TaskIdentity.Cgroup. If the task
// has no cgroup with CPU and memory accounting, ok is false.
func (m *UsageMeter) Read(dir, slot string) (u Usage, ok bool) {
	if slot == "" {
		return Usage{}, false
	}
	t := m.tasks[dir]
	if t == nil || t.cgroup != slot {
		t = &meteredTask{cgroup: slot, group: cgroup.Open(m.hierarchies, slot), shim: readShimClaim(dir), cpu: -1}
	}
	cpu, cpuKnown := t.group.CPUNanos()
	memory, memoryKnown := t.group.WorkingSetBytes()
	if !cpuKnown || !memoryKnown {
		return Usage{}, false
	}
	m.tasks[dir] = t
	var members []int
	if cpu != t.cpu { // a task that used no CPU did no I/O
		members = t.group.PIDs()
		t.cpu, t.disk = cpu, sumDiskIO(t.shim, members)
	}
	return Usage{CPUNanos: cpu, MemoryBytes: memory, Disk: t.disk, Network: m.networkIO(t, members)}, true
}
