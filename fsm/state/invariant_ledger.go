package state

import (
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func checkAccounts(c *invariantChecker) {
	for n := range c.s.Nodes() {
		if c.s.Account(n.Id) == nil {
			c.fail("node %s has no resource account", n.Id)
		}
	}
	for a := range c.s.Accounts() {
		n := c.s.Node(a.NodeId)
		if n == nil {
			c.fail("resource account %s has no node", a.NodeId)
			continue
		}
		if a.CpuAllocated < 0 || a.CpuAllocated > a.CpuCapacity {
			c.fail("node %s has %d of %d millicores allocated", a.NodeId, a.CpuAllocated, a.CpuCapacity)
		}
		if a.MemoryAllocated < 0 || a.MemoryAllocated > a.MemoryCapacity {
			c.fail("node %s has %d of %d bytes allocated", a.NodeId, a.MemoryAllocated, a.MemoryCapacity)
		}
		if a.DiskAllocated < 0 || a.DiskAllocated > a.DiskCapacity {
			c.fail("node %s has %d of %d bytes of disk allocated", a.NodeId, a.DiskAllocated, a.DiskCapacity)
		}
		if want := reconcileAccount(n, a); !proto.Equal(want, a) {
			c.fail("the resource account of node %s does not match the node: got {%v}, expected {%v}", n.Id, a, want)
		}
	}
}

func checkDevices(c *invariantChecker) {
	for a := range c.s.Accounts() {
		n := c.s.Node(a.NodeId)
		if len(a.Devices) != len(n.GetDevices()) {
			c.fail("node %s has %d devices but %d device accounts", a.NodeId, len(n.GetDevices()), len(a.Devices))
		}
		for _, d := range n.GetDevices() {
			p := DeviceAccount(a, d.Id)
			if p == nil {
				c.fail("device %s of node %s has no device account", d.Id, n.Id)
			} else if p.Available != (d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK) {
				c.fail("device %s of node %s is %s, but its account has available=%t", d.Id, n.Id, EnumText(d.Health), p.Available)
			}
		}
		for i, p := range a.Devices {
			if i > 0 && a.Devices[i-1].DeviceId >= p.DeviceId {
				c.fail("device account %s of node %s is out of order", p.DeviceId, a.NodeId)
			}
			if p.ShareAllocated < 0 || p.ShareAllocated > wholeDeviceMilli {
				c.fail("device %s of node %s has %d of 1000 shares allocated", p.DeviceId, a.NodeId, p.ShareAllocated)
			}
			if p.MemoryAllocated < 0 || p.MemoryAllocated > p.MemoryCapacity {
				c.fail("device %s of node %s has %d of %d bytes allocated", p.DeviceId, a.NodeId, p.MemoryAllocated, p.MemoryCapacity)
			}
		}
	}
}

type deviceKey struct{ node, device string }

type nodeAllocated struct {
	cpu, memory, disk, blocked int64
	ports                      int
}

type deviceAllocated struct {
	share   int64
	memory  int64
	holders []string
	whole   bool
}

// sumAllocations sums the allocations by node and by device.
func sumAllocations(s *State) (map[string]nodeAllocated, map[deviceKey]deviceAllocated) {
	nodes, devices := map[string]nodeAllocated{}, map[deviceKey]deviceAllocated{}
	for a := range s.Allocations() {
		h := nodes[a.NodeId]
		h.cpu += a.CpuMilli
		h.memory += a.MemoryBytes
		h.disk += a.DiskBytes
		h.ports += len(a.Ports)
		h.blocked += a.GpusBlockedMilli
		nodes[a.NodeId] = h
		for _, g := range a.Devices {
			key := deviceKey{a.NodeId, g.DeviceId}
			d := devices[key]
			d.share += int64(g.ShareMilli)
			d.memory += g.MemoryBytes
			d.holders = append(d.holders, a.TaskId)
			d.whole = d.whole || g.ShareMilli == wholeDeviceMilli
			devices[key] = d
		}
	}
	return nodes, devices
}

func checkAllocationSums(c *invariantChecker) {
	nodes, devices := sumAllocations(c.s)
	for a := range c.s.Accounts() {
		h := nodes[a.NodeId]
		delete(nodes, a.NodeId)
		if h.cpu != a.CpuAllocated || h.memory != a.MemoryAllocated || h.ports != len(a.PortsAllocated) {
			c.fail("node %s: allocations total %d millicores, %d bytes and %d ports, but the account has %d, %d and %d", a.NodeId,
				h.cpu, h.memory, h.ports, a.CpuAllocated, a.MemoryAllocated, len(a.PortsAllocated))
		}
		if h.disk != a.DiskAllocated || h.blocked != a.GpusBlockedMilli {
			c.fail("node %s: allocations total %d bytes of disk and block %d thousandths of GPUs, but the account has %d and %d", a.NodeId, h.disk, h.blocked, a.DiskAllocated, a.GpusBlockedMilli)
		}
		for _, p := range a.Devices {
			key := deviceKey{a.NodeId, p.DeviceId}
			d := devices[key]
			delete(devices, key)
			if d.share != int64(p.ShareAllocated) || d.memory != p.MemoryAllocated {
				c.fail("device %s of node %s: allocations total %d thousandths and %d bytes, but the account has %d and %d", p.DeviceId, a.NodeId,
					d.share, d.memory, p.ShareAllocated, p.MemoryAllocated)
			}
		}
	}
	if len(nodes) > 0 || len(devices) > 0 {
		c.fail("allocations refer to %d nodes and %d devices that have no resource account", len(nodes), len(devices))
	}
}

func checkPorts(c *invariantChecker) {
	held := map[string]map[int32]string{}
	for a := range c.s.Allocations() {
		ports := held[a.NodeId]
		if ports == nil {
			ports = map[int32]string{}
			held[a.NodeId] = ports
		}
		for _, p := range a.Ports {
			if other, taken := ports[p]; taken {
				c.fail("port %d of node %s is allocated to both %s and %s", p, a.NodeId, other, a.TaskId)
			}
			ports[p] = a.TaskId
		}
	}
	for a := range c.s.Accounts() {
		for i, p := range a.PortsAllocated {
			if p < 1 || p > 65535 || i > 0 && a.PortsAllocated[i-1] >= p {
				c.fail("allocated port %d of node %s is invalid or out of order", p, a.NodeId)
			}
			if held[a.NodeId][p] == "" {
				c.fail("port %d of node %s is marked as allocated but belongs to no task", p, a.NodeId)
			}
		}
	}
}

func checkTaskAllocations(c *invariantChecker) {
	for r := range valuesWithPrefix(c.s.tasks.Root(), nil) {
		k := r.rec
		a := c.s.Allocation(k.Id)
		switch {
		case a == nil && IsTaskLive(k.State):
			c.fail("live task %s has no allocation", k.Id)
		case a != nil && !IsTaskLive(k.State) && k.State != pb.TaskState_TASK_STATE_LOST:
			c.fail("task %s is %s but still has an allocation", k.Id, EnumText(k.State))
		case a != nil && (a.JobId != k.JobId || a.Epoch != k.Epoch || a.NodeId != k.NodeId):
			c.fail("the allocation of task %s has a mismatched job (%s), epoch (%d) or node (%s)", k.Id, a.JobId, a.Epoch, a.NodeId)
		}
	}
	for a := range c.s.Allocations() {
		if c.s.Task(a.TaskId) == nil {
			c.fail("an allocation refers to task %s, which does not exist", a.TaskId)
		}
	}
}

func checkExclusiveDevices(c *invariantChecker) {
	_, devices := sumAllocations(c.s)
	for a := range c.s.Accounts() {
		for _, p := range a.Devices {
			d := devices[deviceKey{a.NodeId, p.DeviceId}]
			if d.whole && len(d.holders) > 1 {
				c.fail("device %s of node %s is allocated exclusively but has several tasks: %v", p.DeviceId, a.NodeId, d.holders)
			}
		}
	}
}
