package liveness

import (
	"fmt"
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"

	"llmos/fsm/state"
)

// This file abandons the tasks of an ending attempt early when their node disconnects. The
// attempt's other ranks have already failed or been stopped, so no work is lost. Otherwise the job
// would wait for the full lost_after period before the next attempt.

// reconnectGracePeriod is how long a disconnected node has to reconnect before the tasks of ending
// attempts are abandoned.
const reconnectGracePeriod = time.Second

// HasDisconnectedNodes reports whether any node has lost its connection.
func (m *Monitor) HasDisconnectedNodes() bool { return len(m.disconnectedAt) > 0 }

// AbandonDisconnectedTasks returns commands that mark the tasks of ending attempts on disconnected
// nodes as lost. due is the time of the next check, or 0 if no check is needed until the state
// changes.
func (m *Monitor) AbandonDisconnectedTasks(st *state.State, now time.Duration) (commands []*pb.Command, due time.Duration) {
	for _, id := range slices.Sorted(maps.Keys(m.disconnectedAt)) {
		if at := m.disconnectedAt[id] + reconnectGracePeriod; at > now {
			if due == 0 || at < due {
				due = at
			}
			continue
		}
		n := st.Node(id)
		if n == nil || !n.NoSharedFolder {
			continue
		}
		lost := &pb.LoseTasks{NodeId: id, Reason: fmt.Sprintf("node %s is disconnected, and the job's other tasks have exited", n.Name)}
		for t := range st.NodeTasks(id) {
			if state.IsTaskLive(t.State) && st.Attempt(t.JobId, t.Epoch).GetState() == pb.AttemptState_ATTEMPT_STATE_ENDING && canAbandonEarly(st.Job(t.JobId)) {
				lost.TaskIds = append(lost.TaskIds, t.Id)
			}
		}
		if len(lost.TaskIds) == 0 {
			continue
		}
		if n.State == pb.NodeState_NODE_STATE_READY { // prevents placing the next attempt on this node
			commands = append(commands, setNodeStateCommand(id, pb.NodeState_NODE_STATE_SILENT, "the agent disconnected"))
		}
		commands = append(commands, loseTasksCommand(lost))
	}
	return commands, due
}

// canAbandonEarly reports whether a rank of the job that keeps running unobserved is harmless to
// the next attempt. The job must have no writable mounts and must not set lost_after.
func canAbandonEarly(j *pb.Job) bool {
	return j.GetSpec().GetLostAfterMs() == 0 && !slices.ContainsFunc(j.GetSpec().GetRoles(), func(r *pb.RoleSpec) bool {
		return slices.ContainsFunc(r.Mounts, func(m *pb.MountSpec) bool { return !m.ReadOnly })
	})
}
