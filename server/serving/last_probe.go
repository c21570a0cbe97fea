package serving

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// maxProbeResultRunes limits a probe result.
const maxProbeResultRunes = 600

// LastProbe returns the target and result of the probe that keeps a replica from being ready, or ""
// if there is no such probe. progress is the latest report of the replica's rank 0, and may be nil.
//
// The replicated state records a result only when a ready replica becomes unready. All other
// results arrive in progress reports, which cause no Raft writes.
func LastProbe(st *state.State, replica *pb.Job, progress *pb.Progress) string {
	task := st.Task(state.TaskID(replica.GetId(), replica.GetEpoch(), 0))
	if task.GetState() != pb.TaskState_TASK_STATE_RUNNING || task.Ready || task.Desired != pb.TaskDesired_TASK_DESIRED_RUN || progress.GetTaskId() != task.Id {
		return ""
	}
	if runes := []rune(progress.Unready); len(runes) > maxProbeResultRunes {
		return string(runes[:maxProbeResultRunes-1]) + "…"
	}
	return progress.Unready
}
