package controller

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// An orphan is a running task that is missing from a restored state, because the task started after
// the backup or after the last log entry of the surviving server. Agents keep orphans running.

// isOrphan reports whether r describes a live task from before a restore that st does not contain.
func isOrphan(st *state.State, r *pb.TaskReport) bool {
	now := compat.ClusterGeneration(st.Cluster())
	return now.Number > 1 && now.IsEarlierEpoch(r.Epoch) && !state.IsTaskTerminal(r.State) && st.Task(r.TaskId) == nil
}

// orphansToKeep returns the sorted IDs of the orphans that an agent must keep running. It omits a
// task if a later attempt of its job exists, because that attempt replaces the task. The result is
// empty once an operator has requested that orphans be stopped.
func orphansToKeep(st *state.State, tasks []*pb.TaskReport) (out []string) {
	if st.Cluster().GetStopStrays() {
		return nil
	}
	for _, r := range tasks {
		job, _, _ := strings.Cut(r.TaskId, ".e")
		if isOrphan(st, r) && st.Job(job).GetEpoch() <= r.Epoch {
			out = append(out, r.TaskId)
		}
	}
	slices.Sort(out)
	return out
}

// findOrphan returns the entry of a task in the node's list of orphans, or nil.
func findOrphan(n *pb.Node, taskID string) *pb.Stray {
	for _, orphan := range n.GetStrays() {
		if orphan.TaskId == taskID {
			return orphan
		}
	}
	return nil
}

// unlistedOrphans returns the orphans that have not ended and that the agent's inventory omits. An
// agent lists only the orphans that the leader has instructed it to keep. Without the others, a node
// would look empty after a restore, after a restart of its agent, and while its orphans stop.
func (c *Controller) unlistedOrphans(s *session) (orphans []*pb.Stray) {
	for _, r := range s.hello.GetTasks() {
		k := s.tasks[r.TaskId]
		if k == nil || k.ended || !isOrphan(c.st, r) || findOrphan(s.inventory, r.TaskId) != nil {
			continue
		}
		recorded := findOrphan(c.st.Node(s.node), r.TaskId)
		orphans = append(orphans, &pb.Stray{TaskId: r.TaskId, DeviceIds: recorded.GetDeviceIds()})
	}
	return orphans
}

// withOrphans returns n with additional orphans, whose devices are blocked. It does not modify n.
func withOrphans(n *pb.Node, orphans []*pb.Stray) *pb.Node {
	if n == nil || len(orphans) == 0 {
		return n
	}
	n = proto.CloneOf(n)
	for _, orphan := range orphans {
		n.Strays = append(n.Strays, orphan)
		for _, d := range n.Devices {
			if slices.Contains(orphan.DeviceIds, d.Id) && d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK {
				d.Health = pb.DeviceHealth_DEVICE_HEALTH_BLOCKED
				d.Reason = "in use by task " + orphan.TaskId + ", which was started before the cluster was restored from a backup"
			}
		}
	}
	return n
}

// recordListedOrphans records that the state has the devices of orphans that the agent has listed.
func (s *session) recordListedOrphans(orphans []*pb.Stray) {
	for _, orphan := range orphans {
		if k := s.tasks[orphan.TaskId]; k != nil {
			k.listedOrphan = true
		}
	}
}

// hasEndedUnlistedOrphan reports whether the node's record lists an orphan that has ended, and that
// the agent's inventory omits. The agent sends no new inventory for such an orphan.
func (s *session) hasEndedUnlistedOrphan() bool {
	return slices.ContainsFunc(s.unlistedOrphans, func(orphan *pb.Stray) bool {
		k := s.tasks[orphan.TaskId]
		return k == nil || k.ended
	})
}
