package agent

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// publishSnapshots publishes the task lists that other goroutines read, including the reports for
// the hello message. A task that might be running is reported as running, because the servers treat
// an absent task as not running.
func (sup *supervisor) publishSnapshots() {
	list := make([]*pb.TaskReport, 0, len(sup.tasks))
	var running []sampleTarget
	dirs := make([]string, 0, len(sup.tasks))
	for _, id := range sortedTaskIDs(sup.tasks) {
		t := sup.tasks[id]
		list = append(list, t.buildReport())
		dirs = append(dirs, sup.site.TaskDir(id))
		if t.phase == reconcile.Running {
			running = append(running, sampleTarget{id: id, cgroup: t.cgroup, dir: sup.site.TaskDir(id), recordDir: sup.site.RecordDir(id),
				grants:        t.assignment.GetAllocation().GetDevices(),
				trackActivity: t.progress.GetStep() > 0 || t.assignment.GetAttempt().GetWorldSize() > 1,
				ports:         sup.allocatedPorts(t),
				diskQuota:     t.assignment.GetAllocation().GetDiskBytes(),
				idleTimeout:   time.Duration(t.assignment.GetRole().GetIdleAfterMs()) * time.Millisecond})
		}
	}
	sup.reportOrphanTasks()
	sup.reportSnapshot.Store(&list)
	sup.targetSnapshot.Store(&running)
	sup.dirSnapshot.Store(&dirs)
}

// taskReports returns a report for every task on the node, sorted by ID. The caller must not modify
// the result.
func (sup *supervisor) taskReports() []*pb.TaskReport {
	if l := sup.reportSnapshot.Load(); l != nil {
		return *l
	}
	return nil
}

// isIdle reports whether all tasks have ended and their directories were cleaned up.
func (sup *supervisor) isIdle() bool { return len(sup.taskReports()) == 0 && sup.retiring.Load() == 0 }

func sortedTaskIDs(m map[string]*task) []string { return slices.Sorted(maps.Keys(m)) }

// sortedAssignments returns the assignments sorted by task ID, so that the ranks of a job start in
// order.
func sortedAssignments(m map[string]*pb.Assignment) []*pb.Assignment {
	return slices.SortedFunc(maps.Values(m), func(a, b *pb.Assignment) int { return cmp.Compare(a.GetTask().GetId(), b.GetTask().GetId()) })
}
