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

// ManagesJob reports whether a task may manage other, although the task's job does not own other.
//
// The permission covers the owner's jobs that have the task's queue and Unix account. An operator of
// that queue can run commands in the task, and must not reach another queue or account that way. The
// permission has no effect if other users wrote the job or can run commands in it.
func ManagesJob(st *state.State, task *pb.Task, other *pb.Job) bool {
	job := st.Job(task.GetJobId())
	if !HasManagePermission(job.GetSpec()) || job.Spec.Shared || HasOtherAuthor(job) {
		return false
	}
	if other.GetUser() != job.User || state.JobQueue(other.GetSpec()) != state.JobQueue(job.Spec) {
		return false
	}
	account := state.AccountOfTask(st, task)
	if slices.ContainsFunc(other.GetSpec().GetRoles(), func(role *pb.RoleSpec) bool { return !account.Is(role.User) }) {
		return false
	}
	for placed := range st.JobTasks(other.GetId(), other.GetEpoch()) { // nodes can have different default users
		if st.Node(placed.NodeId) != nil && !account.Is(state.AccountOfTask(st, placed).Name()) {
			return false
		}
	}
	return true
}
