package state

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// wholeDeviceMilli is the share of a whole device, in thousandths.
const wholeDeviceMilli = 1000

// Account returns a node's ledger account, which holds its capacity and allocated amounts. It
// returns nil for an unknown node.
func (s *State) Account(nodeID string) *pb.NodeAccount {
	return lookupRecord(s.accounts, []byte(nodeID))
}

// Accounts iterates over the ledger accounts in node ID order.
func (s *State) Accounts() iter.Seq[*pb.NodeAccount] { return s.accounts.recordsWithPrefix(nil) }

// Account returns a node's ledger account, which holds its capacity and allocated amounts. It
// returns nil for an unknown node.
func (t *Txn) Account(nodeID string) *pb.NodeAccount { return t.accounts.record([]byte(nodeID)) }

// reconcileAccount returns a node's account updated to the capacity that the node reports. Existing
// allocations are preserved: capacity never drops below the allocated amount, and a missing device
// stays in the account until the device is released.
func reconcileAccount(n *pb.Node, old *pb.NodeAccount) *pb.NodeAccount {
	a := CopyNodeAccount(old)
	a.NodeId = n.Id
	a.Available = n.State == pb.NodeState_NODE_STATE_READY
	a.CpuCapacity = max(n.CpuMilli, a.CpuAllocated)
	a.MemoryCapacity = max(n.MemoryBytes, a.MemoryAllocated)
	a.DiskCapacity = max(n.TaskDiskBytes, a.DiskAllocated)
	a.PortMin, a.PortMax = n.PortMin, n.PortMax
	a.Devices = nil
	for _, d := range n.Devices {
		page := &pb.DeviceAccount{DeviceId: d.Id, Model: d.Model, MemoryCapacity: d.MemoryBytes, Available: isDeviceHealthy(d)}
		if before := DeviceAccount(old, d.Id); before != nil {
			page.ShareAllocated, page.MemoryAllocated = before.ShareAllocated, before.MemoryAllocated
			page.MemoryCapacity = max(page.MemoryCapacity, before.MemoryAllocated)
		}
		if d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE || page.ShareAllocated > 0 {
			a.Devices = append(a.Devices, page)
		}
	}
	for _, before := range old.GetDevices() {
		if before.ShareAllocated > 0 && !slices.ContainsFunc(n.Devices, func(d *pb.Device) bool { return d.Id == before.DeviceId }) {
			gone := CopyDeviceAccount(before)
			gone.Available = false
			a.Devices = append(a.Devices, gone)
		}
	}
	slices.SortFunc(a.Devices, func(x, y *pb.DeviceAccount) int { return cmp.Compare(x.DeviceId, y.DeviceId) })
	return a
}

// withMissingDevices sets n.Devices to exactly the devices in account a, and returns n. The
// reported devices come first, followed by the devices of old that have disappeared but are still
// allocated.
func (t *Txn) withMissingDevices(n, old *pb.Node, a *pb.NodeAccount) *pb.Node {
	devices := make([]*pb.Device, 0, len(a.Devices))
	for _, d := range n.Devices {
		if DeviceAccount(a, d.Id) != nil {
			devices = append(devices, d)
		}
	}
	for _, d := range old.GetDevices() {
		held := DeviceAccount(a, d.Id) != nil
		known := slices.ContainsFunc(n.Devices, func(x *pb.Device) bool { return x.Id == d.Id })
		if held && !known {
			devices = append(devices, markDeviceGone(d, t.Text("the node no longer reports this device")))
		}
	}
	n.Devices = devices
	return n
}

func markDeviceGone(d *pb.Device, reason string) *pb.Device {
	gone := CopyDevice(d)
	gone.Health = pb.DeviceHealth_DEVICE_HEALTH_GONE
	gone.Reason = reason
	return gone
}

func isDeviceHealthy(d *pb.Device) bool { return d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK }

// findDeviceAccount returns the account of a device and its index in a.Devices, or nil and -1.
func findDeviceAccount(a *pb.NodeAccount, deviceID string) (*pb.DeviceAccount, int) {
	i, ok := slices.BinarySearchFunc(a.GetDevices(), deviceID, func(p *pb.DeviceAccount, id string) int {
		return strings.Compare(p.DeviceId, id)
	})
	if !ok {
		return nil, -1
	}
	return a.Devices[i], i
}

// DeviceAccount returns the account of one device of a node, or nil if the node's account has no such device.
func DeviceAccount(a *pb.NodeAccount, deviceID string) *pb.DeviceAccount {
	p, _ := findDeviceAccount(a, deviceID)
	return p
}

// copyAccount returns a shallow copy of an account that has its own list of devices.
func copyAccount(a *pb.NodeAccount) *pb.NodeAccount {
	next := CopyNodeAccount(a)
	next.Devices = slices.Clone(a.Devices)
	return next
}
