package nodestatus

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/device"
	"llmos/agent/device/xid"
	"llmos/agent/exec/procfs"
	"llmos/agent/health"
	"llmos/agent/resourcepolicy"
	"llmos/agent/selftest"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

const (
	faultsFile          = "faults.json"   // stores the device faults that await repair
	errorPollInterval   = time.Second     // time between polls for device errors
	errorPollTimeout    = 5 * time.Second // timeout for a periodic error poll
	failureCheckTimeout = 3 * time.Second // timeout for the error poll after a task failure
	nodeSampleInterval  = 15 * time.Second
)

// storedFaults is the content of faultsFile. Faults from an earlier boot are ignored, because a
// reboot resets the devices.
type storedFaults struct {
	BootID string               `json:"boot_id"`
	Faults []health.DeviceFault `json:"faults"`
}

// MonitorOptions configures a Monitor.
type MonitorOptions struct {
	Node             *pb.Node         // initial node record, without devices or capacity
	InitialInventory device.Inventory // result of the first device scan
	Dir              *datadir.Dir     // the agent's data directory

	CPUMilli, MemoryBytes, TaskDiskBytes int64 // capacity overrides; 0 means the detected value
	CacheBytes                           int64 // disk space reserved for download caches

	XIDs               xid.Table // maps GPU errors to actions
	ForeignMemoryBytes int64     // see health.DeviceBlocker.ThresholdBytes
	AllowMIG           bool      // operators may partition GPUs

	Probers []device.Prober
	Links   *LinkRates // included in node samples; may be nil
	// Returns the disk space that tasks use of their allocations plus evictable content; may be
	// nil.
	DiskBytesAccounted func() int64
	// Receives the stop orders that result from device errors.
	OnDevicesFailed func([]health.StopOrder)
	OnSample        func(*pb.NodeSample) // queues a sample for the servers
	Log             *slog.Logger
}

// Monitor maintains the capacity, disk status and device health in the node record. It marks
// devices that have faults or whose memory is used by processes outside any task, as decided by
// package health. A Monitor is safe for concurrent use.
type Monitor struct {
	MonitorOptions
	Record    *NodeRecord
	selfTests *selftest.Manager // nil if self-tests are disabled
	now       func() time.Time
	reserve   diskReserve

	mu               sync.Mutex
	faults           health.FaultTracker
	blocker          health.DeviceBlocker
	inventory        device.Inventory
	blocked          map[string]string // reason why a device accepts no new tasks, by device ID
	partitioning     map[string]bool   // IDs of the GPUs being partitioned
	foreignUsage     map[string]health.ForeignUsage
	usage            device.Usage
	usageAt          time.Time
	errorPollFailed  bool // the last poll for device errors failed
	disk             resourcepolicy.DiskPressure
	diskFullReason   string // why the disk prevents new tasks; empty if it does not
	isDiskReadOnly   bool
	selfTestFailure  string // why a failed self-test prevents new tasks; empty if none does
	foreignDiskBytes int64  // task disk capacity that is occupied by other files
	interfaceRates   device.NetRateMeter
	orphans          []*pb.Stray // running tasks that the servers have no record of
}

// NewMonitor returns a Monitor and restores the device faults saved since the host booted.
func NewMonitor(o MonitorOptions) *Monitor {
	ds := &Monitor{MonitorOptions: o, now: time.Now, inventory: o.InitialInventory, partitioning: map[string]bool{}}
	ds.faults.Table, ds.blocker.ThresholdBytes = o.XIDs, o.ForeignMemoryBytes
	ds.reserve.dir = o.Dir.Path(reserveDirName)
	var stored storedFaults
	switch _, err := datadir.ReadJSON(o.Dir.Path(faultsFile), &stored); {
	case err != nil:
		ds.Log.Warn("failed to read the saved device faults; faults from before this agent start are discarded", "error", err)
	case stored.BootID == procfs.BootID():
		ds.faults.RestoreFaults(stored.Faults)
		for _, f := range stored.Faults {
			ds.Log.Warn("device has a fault that has not been repaired", "gpu", f.GPU, "xid", f.XID, "meaning", f.Meaning, "action", f.Action)
		}
	}
	disk := device.StatDisk(o.Dir.Path())
	ds.diskFullReason = ds.disk.Evaluate(disk)
	ds.isDiskReadOnly = disk.ReadOnly
	n := proto.CloneOf(o.Node)
	ds.fillNodeStatus(n)
	ds.foreignDiskBytes = resourcepolicy.ForeignDiskUsage(disk, n.TaskDiskBytes, 0, 0)
	n.DiskTakenBytes = ds.foreignDiskBytes
	ds.Record = NewNodeRecord(n)
	return ds
}

// Run polls the disk and device errors, runs self-tests and emits node samples until ctx is
// canceled.
func (m *Monitor) Run(ctx context.Context) {
	var tests sync.WaitGroup
	defer tests.Wait()
	if m.hasSelfTests() {
		tests.Go(func() { m.selfTests.Run(ctx) })
	}
	errorTicker, sampleTicker := time.NewTicker(errorPollInterval), time.NewTicker(nodeSampleInterval)
	defer errorTicker.Stop()
	defer sampleTicker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-errorTicker.C:
			m.updateDiskStatus(device.StatDisk(m.Dir.Path()))
			m.reserve.refill()
			m.PollDeviceErrors(ctx, errorPollTimeout)
		case now := <-sampleTicker.C:
			m.OnSample(m.buildNodeSample(now))
		}
	}
}

// CheckDiskFull returns the size of the data directory's file system and whether it is currently
// too full for new tasks.
func (m *Monitor) CheckDiskFull() (size int64, full bool) {
	d := device.StatDisk(m.Dir.Path())
	m.updateDiskStatus(d)
	m.mu.Lock()
	defer m.mu.Unlock()
	return d.Bytes, m.diskFullReason != ""
}

// AllocatableMemory returns the memory available to all tasks together. The operator's override
// applies only if it does not exceed the host's memory.
func (m *Monitor) AllocatableMemory() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	total := m.inventory.Host.MemoryBytes
	if m.MemoryBytes > 0 && m.MemoryBytes <= total {
		return m.MemoryBytes
	}
	return total - resourcepolicy.ReservedMemory(total)
}

// SetInventory replaces the device inventory.
func (m *Monitor) SetInventory(inv device.Inventory) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.inventory = inv
	m.publishIfChanged()
}

// SetOrphanTasks sets the running tasks that the servers have no record of. Their devices accept no
// new tasks.
func (m *Monitor) SetOrphanTasks(orphans []*pb.Stray) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.orphans = orphans
	m.publishIfChanged()
}

// publishIfChanged updates the node record if the status has changed. m.mu must be held.
func (m *Monitor) publishIfChanged() {
	prev, _ := m.Record.Watch()
	next := proto.CloneOf(prev)
	m.fillNodeStatus(next)
	if !proto.Equal(prev, next) {
		m.Record.Update(func(n *pb.Node) { m.fillNodeStatus(n) })
	}
}

// fillNodeStatus writes the capacity, devices and health into n. m.mu must be held, except during
// construction.
func (m *Monitor) fillNodeStatus(n *pb.Node) {
	m.fillNodeCapacity(n, m.inventory)
	blocked := m.blocked
	if len(m.partitioning) > 0 {
		blocked = maps.Clone(m.blocked)
		if blocked == nil {
			blocked = map[string]string{}
		}
		for _, d := range m.inventory.Devices {
			if m.partitioning[d.GetId()] || m.partitioning[d.GetParent()] {
				blocked[d.GetId()] = "the GPU is being partitioned"
			}
		}
	}
	if n.Strays = m.orphans; len(m.orphans) > 0 {
		blocked = maps.Clone(blocked)
		if blocked == nil {
			blocked = map[string]string{}
		}
		for _, s := range m.orphans {
			for _, id := range s.DeviceIds {
				blocked[id] = "in use by task " + s.TaskId + ", which was started before the cluster was restored from a backup"
			}
		}
	}
	n.Devices, n.Unfit = m.faults.ApplyHealth(m.inventory.Devices, blocked)
	reasons := slices.DeleteFunc([]string{m.diskFullReason, n.Unfit, m.selfTestFailure}, func(reason string) bool { return reason == "" })
	n.Unfit, n.DiskTakenBytes = strings.Join(reasons, "; "), m.foreignDiskBytes
	n.OnlyDiskFull = m.lacksDiskSpace() && len(reasons) == 1
}

// lacksDiskSpace reports whether the disk prevents new tasks until files are deleted. m.mu must be held.
func (m *Monitor) lacksDiskSpace() bool { return m.diskFullReason != "" && !m.isDiskReadOnly }

// updateDiskStatus marks the node as unfit while its disk is full. Otherwise the node would fail
// each task immediately, become free again and attract the next task.
func (m *Monitor) updateDiskStatus(d device.DiskStats) {
	held := int64(0)
	if m.DiskBytesAccounted != nil {
		held = m.DiskBytesAccounted()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	reason, taken := m.disk.Evaluate(d), resourcepolicy.ForeignDiskUsage(d, m.Record.Current().GetTaskDiskBytes(), held, m.foreignDiskBytes)
	if taken != m.foreignDiskBytes {
		m.foreignDiskBytes = taken
		m.publishIfChanged()
	}
	if (reason == "") == (m.diskFullReason == "") && d.ReadOnly == m.isDiskReadOnly {
		return // only the numbers in the reason have changed
	}
	m.diskFullReason = reason
	m.isDiskReadOnly = d.ReadOnly
	if reason != "" {
		m.Log.Warn("this node accepts no new tasks: " + reason)
	} else {
		m.Log.Info("the disk is usable again; this node accepts new tasks")
	}
	m.publishIfChanged()
}

// PollDeviceErrors collects errors from the device drivers and applies the actions in the XID
// table.
func (m *Monitor) PollDeviceErrors(ctx context.Context, timeout time.Duration) {
	timeoutCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	events, err := device.CollectEvents(timeoutCtx, m.Probers)
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil && !m.errorPollFailed && ctx.Err() == nil {
		m.Log.Warn("failed to poll for device errors", "error", err)
	}
	m.errorPollFailed = err != nil
	m.faults.ExpireRecentErrors(m.now())
	if len(events) == 0 {
		return
	}
	known := len(m.faults.Faults())
	orders, messages := m.faults.RecordEvents(events, m.inventory.Devices)
	for _, s := range messages {
		m.Log.Warn("device error: " + s)
	}
	if len(m.faults.Faults()) != known {
		m.saveFaults()
	}
	m.publishIfChanged()
	if len(orders) > 0 {
		// Use a goroutine, because the callback can block on the supervisor, which may need m.mu.
		go m.OnDevicesFailed(orders)
	}
}

// saveFaults writes faultsFile. m.mu must be held.
func (m *Monitor) saveFaults() {
	if err := m.Dir.WriteJSON(faultsFile, storedFaults{BootID: procfs.BootID(), Faults: m.faults.Faults()}); err != nil {
		m.Log.Warn("failed to save the device faults; they will be lost if the agent restarts", "error", err)
	}
}

// FindFailureCause returns the device error that explains the failure of a task that used the given
// devices, or "" if there is none.
func (m *Monitor) FindFailureCause(ctx context.Context, used []string, start, ended time.Time) string {
	// The periodic poll may not have seen the error yet.
	m.PollDeviceErrors(ctx, failureCheckTimeout)
	m.mu.Lock()
	defer m.mu.Unlock()
	reason, _ := m.faults.FindFailureCause(used, m.inventory.Devices, start, ended)
	return reason
}

// ObserveDeviceUsage records a device usage poll and updates the set of blocked devices.
func (m *Monitor) ObserveDeviceUsage(use device.Usage, isTaskPID func(pid int) bool, now time.Time) {
	foreignUsage := health.ForeignUsageByDevice(use, isTaskPID)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.usage, m.usageAt, m.foreignUsage = use, now, foreignUsage
	blocked := m.blocker.UpdateBlocked(foreignUsage)
	for id, reason := range blocked {
		if m.blocked[id] == "" {
			m.Log.Warn("device accepts no new tasks: "+reason, "device", id)
		}
	}
	if !maps.Equal(blocked, m.blocked) {
		m.blocked = blocked
		m.publishIfChanged()
	}
}

// clearFaults clears the faults of device id, or of all devices if id is empty, and returns their
// descriptions.
func (m *Monitor) clearFaults(id string) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	cleared := m.faults.ClearFaults(id, m.inventory.Devices)
	if len(cleared) > 0 {
		m.Log.Info("device faults cleared", "cleared", cleared)
		m.saveFaults()
		m.publishIfChanged()
	}
	return cleared
}

// RejectionReason returns why a task cannot start on this node, or "" if it can. The servers may
// have placed the task before learning that the disk is full, or that a device is missing or being
// partitioned. A task with volumes can start on a full disk, because it may delete files.
func (m *Monitor) RejectionReason(a *pb.Assignment) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	canFreeSpace := m.lacksDiskSpace() && len(a.GetVolumes()) > 0
	if m.diskFullReason != "" && !canFreeSpace {
		return fmt.Sprintf("node %s accepts no new tasks: %s", m.Node.GetName(), m.diskFullReason)
	}
	for _, g := range a.GetAllocation().GetDevices() {
		if d := m.findDevice(g.GetDeviceId()); d == nil {
			return fmt.Sprintf("node %s no longer has device %s", m.Node.GetName(), g.GetDeviceId())
		} else if m.partitioning[d.GetId()] || m.partitioning[d.GetParent()] {
			return fmt.Sprintf("device %s of node %s is being partitioned", g.GetDeviceId(), m.Node.GetName())
		}
	}
	return ""
}

// findDevice returns the device with the given ID, or nil. m.mu must be held.
func (m *Monitor) findDevice(id string) *pb.Device {
	for _, d := range m.inventory.Devices {
		if d.GetId() == id {
			return d
		}
	}
	return nil
}

// HasDevices reports whether the node has any devices.
func (m *Monitor) HasDevices() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.inventory.Devices) > 0
}
