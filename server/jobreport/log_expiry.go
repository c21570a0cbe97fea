package jobreport

import (
	"cmp"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// LogsExpireMS returns the Unix time at which the retention of a finished job's logs ends. It returns
// 0 if the job has not finished or has no logs.
func LogsExpireMS(st *state.State, job *pb.Job) int64 {
	if !state.IsJobFinished(job.State) || job.StartedMs == 0 || state.IsParentJob(job) {
		return 0
	}
	queue := st.Queue(state.JobQueue(job.Spec))
	return job.FinishedMs + cmp.Or(queue.GetLogs().GetKeepMs(), limits.DefaultLogRetentionMS)
}
