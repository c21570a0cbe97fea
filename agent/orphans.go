package agent

import (
	"slices"

	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// reportOrphanTasks reports running tasks that the servers have no record of, so that the scheduler
// does not allocate their devices.
func (sup *supervisor) reportOrphanTasks() {
	if sup.devices == nil || len(sup.orphans) == 0 && len(sup.devices.Record.Current().GetStrays()) == 0 {
		return
	}
	var now []*pb.Stray
	for _, id := range sortedTaskIDs(sup.tasks) {
		t := sup.tasks[id]
		if !sup.orphans[id] || t.phase == reconcile.Ended {
			continue
		}
		s := &pb.Stray{TaskId: id}
		for _, g := range t.assignment.GetAllocation().GetDevices() {
			s.DeviceIds = append(s.DeviceIds, g.GetDeviceId())
		}
		now = append(now, s)
	}
	same := slices.EqualFunc(now, sup.devices.Record.Current().GetStrays(), func(a, b *pb.Stray) bool { return a.TaskId == b.TaskId })
	if !same {
		sup.devices.SetOrphanTasks(now)
	}
}

// allocatedPorts returns the ports that the servers have allocated to the task. It returns nil for
// an orphan, whose ports are reported as used by a foreign process.
func (sup *supervisor) allocatedPorts(t *task) []int32 {
	if sup.orphans[t.id()] {
		return nil
	}
	return t.assignment.GetAllocation().GetPorts()
}
