package jobreport

import (
	"fmt"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// ExplainBlockedTask amends x if a live task has a file system that does not respond, or a process
// that cannot be killed.
func ExplainBlockedTask(st *state.State, progress []*pb.Progress, x *pb.Explanation) {
	for _, p := range progress {
		if p.GetBlockedPath() == "" && !p.GetSurvivesKill() {
			continue
		}
		task := st.Task(p.TaskId)
		if task == nil || !state.IsTaskLive(task.State) {
			continue
		}
		node := st.Node(task.NodeId).GetName()
		if p.SurvivesKill {
			x.Reason += fmt.Sprintf("; a process of rank %d has not exited after SIGKILL, so the task keeps its resources", p.Rank)
			x.Remedy = fmt.Sprintf("ask an administrator to check the mounts and the GPU driver of node %s, or to reboot the node", node)
		}
		if p.BlockedPath != "" {
			x.Reason += fmt.Sprintf("; the file system at %s does not respond on node %s", p.BlockedPath, node)
			x.Remedy = fmt.Sprintf("ask an administrator to check the file server of %s", p.BlockedPath)
		}
		return
	}
}
