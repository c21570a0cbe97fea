package controller

import (
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// imagePulls records when the tasks of a job with a time limit began to pull their image. The run time
// counts only from the start of all tasks, so the limit applies to a pull separately. The data is kept
// only in the leader's memory, so a new leader starts over.
type imagePulls struct {
	epoch   uint64
	sinceMS map[string]int64 // by task ID
}

// record notes the first report of a task's pull, and reports whether p was that report.
func (pulls *imagePulls) record(task *pb.Task, p *pb.Progress, nowMS int64) bool {
	if task.State != pb.TaskState_TASK_STATE_ASSIGNED || !strings.HasPrefix(p.Warning, taskconventions.PullingImage) {
		return false
	}
	if pulls.epoch != task.Epoch {
		*pulls = imagePulls{epoch: task.Epoch, sinceMS: map[string]int64{}}
	}
	if _, known := pulls.sinceMS[task.Id]; known {
		return false
	}
	pulls.sinceMS[task.Id] = nowMS
	return true
}

// oldestMS returns the start of the oldest pull in an attempt whose task has not started yet, or 0.
func (pulls *imagePulls) oldestMS(st *state.State, epoch uint64) (oldest int64) {
	if pulls.epoch != epoch {
		return 0
	}
	for id, since := range pulls.sinceMS { // unordered: takes the minimum
		if st.Task(id).GetState() == pb.TaskState_TASK_STATE_ASSIGNED && (oldest == 0 || since < oldest) {
			oldest = since
		}
	}
	return oldest
}
