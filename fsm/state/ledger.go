package state

import (
	"iter"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// The resource ledger uses double-entry bookkeeping: an allocation and the allocated amounts in its
// node's account are always updated together, and only by the functions in this file.

// Allocation returns the resources allocated to a task, or nil if the task has no allocation.
func (s *State) Allocation(taskID string) *pb.Allocation {
	key, ok := taskIDKey(taskID)
	if !ok {
		return nil
	}
	return lookupRecord(s.allocations, key)
}

// Allocations iterates over all allocations, ordered by job, epoch and rank.
func (s *State) Allocations() iter.Seq[*pb.Allocation] { return s.allocations.recordsWithPrefix(nil) }

// Allocation returns the resources allocated to a task, or nil if the task has no allocation.
func (t *Txn) Allocation(taskID string) *pb.Allocation {
	key, ok := taskIDKey(taskID)
	if !ok {
		return nil
	}
	return t.allocations.record(key)
}

// Allocate moves resources from a node's account to a task, which must already be stored. It
// returns a NO_CAPACITY fault if the node or a device is unavailable or lacks free capacity, and an
// INVALID fault if the allocation is inconsistent. On error, nothing is changed.
func (t *Txn) Allocate(task *pb.Task, a *pb.Allocation) *pb.Fault {
	account := t.Account(a.NodeId)
	if account == nil {
		return NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "retry scheduling", "there is no node %q", a.NodeId)
	}
	key := taskKey(task.JobId, task.Epoch, task.Rank)
	if _, held := t.allocations.Get(key); held {
		return internalError("task %s already has an allocation", task.Id)
	}
	next := copyAccount(account)
	if f := debitAccount(next, a); f != nil {
		return f
	}
	t.accounts.putRecord([]byte(a.NodeId), next)
	t.allocations.putRecord(key, a)
	t.nodeTasks.Put(nodeTaskKey(a.NodeId, key), task)
	return nil
}

// debitAccount charges an allocation to the account next, which must be a mutable copy.
func debitAccount(next *pb.NodeAccount, a *pb.Allocation) *pb.Fault {
	if !next.Available {
		return noCapacityError("node %s is not ready", a.NodeId)
	}
	if free := next.CpuCapacity - next.CpuAllocated; a.CpuMilli < 0 || a.CpuMilli > free {
		return noCapacityError("node %s has %d of %d millicores free, but the task requests %d", a.NodeId, free, next.CpuCapacity, a.CpuMilli)
	}
	if free := next.MemoryCapacity - next.MemoryAllocated; a.MemoryBytes < 0 || a.MemoryBytes > free {
		return noCapacityError("node %s has %d of %d bytes of memory free, but the task requests %d", a.NodeId, free, next.MemoryCapacity, a.MemoryBytes)
	}
	if free := next.DiskCapacity - next.DiskAllocated; a.DiskBytes < 0 || a.DiskBytes > free {
		return noCapacityError("node %s has %d of %d bytes of disk free, but the task requests %d", a.NodeId, free, next.DiskCapacity, a.DiskBytes)
	}
	next.CpuAllocated += a.CpuMilli
	next.MemoryAllocated += a.MemoryBytes
	next.DiskAllocated += a.DiskBytes
	next.GpusBlockedMilli += a.GpusBlockedMilli
	for _, port := range a.Ports {
		if port <= 0 || port < next.PortMin || port > next.PortMax {
			return noCapacityError("port %d is outside the task port range of node %s (%d to %d)", port, a.NodeId, next.PortMin, next.PortMax)
		}
		at, taken := slices.BinarySearch(next.PortsAllocated, port)
		if taken {
			return noCapacityError("port %d of node %s is already allocated", port, a.NodeId)
		}
		next.PortsAllocated = slices.Insert(slices.Clip(next.PortsAllocated), at, port)
	}
	for i, g := range a.Devices {
		if slices.ContainsFunc(a.Devices[:i], func(o *pb.DeviceGrant) bool { return o.DeviceId == g.DeviceId }) {
			return NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "task %s is assigned device %s twice", a.TaskId, g.DeviceId)
		}
		if f := debitDevice(next, g); f != nil {
			return f
		}
	}
	return nil
}

func debitDevice(next *pb.NodeAccount, g *pb.DeviceGrant) *pb.Fault {
	p, at := findDeviceAccount(next, g.DeviceId)
	switch {
	case p == nil:
		return noCapacityError("node %s has no device %s", next.NodeId, g.DeviceId)
	case !p.Available:
		return noCapacityError("device %s of node %s is not available", g.DeviceId, next.NodeId)
	case g.ShareMilli < 1 || g.ShareMilli > wholeDeviceMilli || g.MemoryBytes < 0:
		return NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "invalid allocation of %d thousandths and %d bytes of device %s",
			g.ShareMilli, g.MemoryBytes, g.DeviceId)
	case g.ShareMilli > wholeDeviceMilli-p.ShareAllocated:
		return noCapacityError("device %s of node %s has %d thousandths free, but the task requests %d", g.DeviceId, next.NodeId,
			wholeDeviceMilli-p.ShareAllocated, g.ShareMilli)
	case g.MemoryBytes > p.MemoryCapacity-p.MemoryAllocated:
		return noCapacityError("device %s of node %s has %d bytes free, but the task requests %d", g.DeviceId, next.NodeId,
			p.MemoryCapacity-p.MemoryAllocated, g.MemoryBytes)
	}
	p = CopyDeviceAccount(p)
	p.ShareAllocated += g.ShareMilli
	p.MemoryAllocated += g.MemoryBytes
	next.Devices[at] = p
	return nil
}

func noCapacityError(format string, args ...any) *pb.Fault {
	return NewFault(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "retry scheduling with the latest cluster state", format, args...)
}

// ReleaseAllocation moves a task's resources back to its node's account and returns the released
// allocation, or nil if the task had none. Released capacity that the node no longer reports is
// removed from the account.
func (t *Txn) ReleaseAllocation(task *pb.Task) *pb.Allocation {
	key := taskKey(task.JobId, task.Epoch, task.Rank)
	held, ok := t.allocations.Get(key)
	if !ok {
		return nil
	}
	a := held.rec
	t.allocations.removeRecord(key)
	t.nodeTasks.Remove(nodeTaskKey(a.NodeId, key))
	t.markJobChanged(task.JobId)
	next := copyAccount(t.Account(a.NodeId))
	next.CpuAllocated -= a.CpuMilli
	next.MemoryAllocated -= a.MemoryBytes
	next.DiskAllocated -= a.DiskBytes
	next.GpusBlockedMilli -= a.GpusBlockedMilli
	if len(a.Ports) > 0 {
		next.PortsAllocated = slices.DeleteFunc(slices.Clone(next.PortsAllocated), func(p int32) bool { return slices.Contains(a.Ports, p) })
	}
	trim := false
	for _, g := range a.Devices {
		p, at := findDeviceAccount(next, g.DeviceId)
		p = CopyDeviceAccount(p)
		p.ShareAllocated -= g.ShareMilli
		p.MemoryAllocated -= g.MemoryBytes
		next.Devices[at] = p
		trim = trim || !p.Available
	}
	n := t.Node(a.NodeId)
	if trim || next.CpuCapacity != n.CpuMilli || next.MemoryCapacity != n.MemoryBytes || next.DiskCapacity != n.TaskDiskBytes || hasExcessDeviceCapacity(n, a, next) {
		t.reconcileAfterRelease(n, next)
		return a
	}
	t.accounts.putRecord([]byte(a.NodeId), next)
	return a
}

// hasExcessDeviceCapacity reports whether the account lists more memory for a released device than
// the node reports. This happens if the device's reported memory shrank while the device was
// allocated.
func hasExcessDeviceCapacity(n *pb.Node, a *pb.Allocation, next *pb.NodeAccount) bool {
	for _, g := range a.Devices {
		for _, d := range n.Devices {
			if d.Id == g.DeviceId && DeviceAccount(next, d.Id).MemoryCapacity != d.MemoryBytes {
				return true
			}
		}
	}
	return false
}

// reconcileAfterRelease shrinks an account to the node's reported capacity after a release. Missing
// devices that are now free are removed from both the account and the node record.
func (t *Txn) reconcileAfterRelease(n *pb.Node, next *pb.NodeAccount) {
	account := reconcileAccount(n, next)
	t.accounts.putRecord([]byte(n.Id), account)
	if len(account.Devices) == len(n.Devices) {
		return
	}
	n = CopyNode(n)
	n.ModifyIndex = t.index
	t.nodes.putRecord([]byte(n.Id), t.withMissingDevices(n, nil, account))
}
