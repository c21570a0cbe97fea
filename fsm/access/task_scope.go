package access

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// HasManagePermission reports whether a spec has "may: [manage]".
func HasManagePermission(spec *pb.JobSpec) bool {
	return slices.Contains(spec.GetMay(), taskconventions.PermissionManage)
}

// ManagesJob reports whether the tasks of job may manage other, although job does not own other.
//
// The permission covers the owner's jobs in the same queue. An operator of that queue can run
// commands in the tasks, and must not reach another queue that way. The permission has no effect if
// other users wrote the job or can run commands in it.
func ManagesJob(job, other *pb.Job) bool {
	return HasManagePermission(job.GetSpec()) && !job.Spec.Shared && !JobLimit(job).GetOtherAuthor() &&
		other.GetUser() == job.User && state.JobQueue(other.GetSpec()) == state.JobQueue(job.Spec)
}
