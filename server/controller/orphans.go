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

// findOrphanTasks returns the sorted IDs of the orphans among an agent's tasks. A task is not an
// orphan if a later attempt of its job exists, because that attempt replaces the task. The result
// is empty once an operator has requested that orphans be stopped.
func findOrphanTasks(st *state.State, tasks []*pb.TaskReport) (out []string) {
	now := compat.ClusterGeneration(st.Cluster())
	if now.Number <= 1 || st.Cluster().GetStopStrays() {
		return nil
	}
	for _, r := range tasks {
		job, _, _ := strings.Cut(r.TaskId, ".e")
		if now.IsEarlierEpoch(r.Epoch) && !state.IsTaskTerminal(r.State) && st.Task(r.TaskId) == nil && st.Job(job).GetEpoch() <= r.Epoch {
			out = append(out, r.TaskId)
		}
	}
	slices.Sort(out)
	return out
}

// isReportedOrphan reports whether the node lists the task as an orphan. The scheduler cannot use
// the resources of a reported orphan.
func isReportedOrphan(n *pb.Node, taskID string) bool {
	return slices.ContainsFunc(n.GetStrays(), func(s *pb.Stray) bool { return s.TaskId == taskID })
}

// keepKnownOrphans returns the node of a hello message together with the recorded orphans that still
// run. A restarted agent lists its orphans only after the leader has named them, and the node would
// look empty until then.
func (c *Controller) keepKnownOrphans(s *session) *pb.Node {
	reported := s.hello.GetNode()
	stored := c.st.Node(s.node)
	if len(reported.GetStrays()) > 0 || len(stored.GetStrays()) == 0 {
		return reported
	}
	running := findOrphanTasks(c.st, s.hello.GetTasks())
	n := proto.CloneOf(reported)
	for _, orphan := range stored.Strays {
		if !slices.Contains(running, orphan.TaskId) {
			continue
		}
		n.Strays = append(n.Strays, orphan)
		s.keepsOrphans = true
		for _, d := range n.Devices {
			if slices.Contains(orphan.DeviceIds, d.Id) && d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK {
				d.Health = pb.DeviceHealth_DEVICE_HEALTH_BLOCKED
				d.Reason = "in use by task " + orphan.TaskId + ", which was started before the cluster was restored from a backup"
			}
		}
	}
	return n
}
