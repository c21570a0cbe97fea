package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/auth"
)

// This file decides who may see inside a task: through exec, a forwarded port or the task's written files.

// authorizeTaskAccess rejects an access that would give the caller new rights: the task's Unix account, its
// mounts, or the rights with which the task can call the API. The caller must have access.ExecInTasks for
// the job. live is the current state, which lacks an archived job.
func authorizeTaskAccess(ctx context.Context, live *state.State, job *pb.Job, task *pb.Task) error {
	p := auth.FromContext(ctx)
	if len(job.Spec.May) > 0 && !p.AccessTable().HoldsTaskRights(p.UserRecord(), job, live.Artifacts()) {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot access the tasks of %s: the tasks can submit jobs and transfer data as the job's owner, who has permissions that you lack", job.Id).
			Hint("the owner or a cluster operator can access the tasks; to share a job, submit it without may: [submit]")
	}
	return cmp.Or(
		authorizeCallingTaskAccount(p, live, job, task),
		authorizeUnconfinedMounts(p, job),
		callerRunAsPolicy(ctx, live, state.JobQueue(job.Spec)).AuthorizeExec(live, job, task),
	)
}

// authorizeCallingTaskAccount keeps a calling task out of the tasks of other Unix accounts.
func authorizeCallingTaskAccount(p *auth.Principal, st *state.State, job *pb.Job, target *pb.Task) error {
	if p.TaskID() == "" {
		return nil
	}
	own := state.AccountOfTask(st, st.Task(p.TaskID())).Name()
	other := state.AccountOfTask(taskReaderWithJob{st, job}, target).Name()
	if state.IsSameAccount(own, other) {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task that runs as %s cannot access a task that runs as %s", fault.Quoted(own), fault.Quoted(other)).
		Hint("run the command with your own login")
}

// taskReaderWithJob reads a task whose job may be archived.
type taskReaderWithJob struct {
	*state.State
	job *pb.Job
}

func (r taskReaderWithJob) Job(string) *pb.Job { return r.job }

// authorizeUnconfinedMounts requires a cluster operator if job is a cluster operator's job with
// mounts. The agent does not hide the files of other teams in such mounts.
func authorizeUnconfinedMounts(p *auth.Principal, job *pb.Job) error {
	hasMounts := slices.ContainsFunc(job.Spec.Roles, func(r *pb.RoleSpec) bool { return len(r.Mounts) > 0 })
	if !hasMounts || p.UserRecord().CanManageNodes() || !p.AccessTable().JobActor(job).CanManageNodes() {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "job %s mounts host directories with cluster operator permissions", job.Id).
		Hint("access to this job's tasks requires the operator role on /, which an administrator can grant")
}

// findJobForFiles returns a live or archived job, and the state that contains it, if the caller may see
// inside every task of the given rank.
func (s *clusterService) findJobForFiles(ctx context.Context, live *state.State, name string, rank int32) (*state.State, *pb.Job, error) {
	st, job, err := s.findLiveOrArchivedJob(ctx, live, name, access.ExecInTasks)
	if err != nil {
		return nil, nil, err
	}
	isOwner := job.User == callerUserID(ctx) && auth.FromContext(ctx).TaskID() == ""
	checked := map[[3]string]bool{} // by role and by default user, on which the answer depends
	for _, task := range tasksToAuthorize(st, job, rank) {
		node := live.Node(task.NodeId)
		isAccountUnknown := node == nil && task.DefaultUser == ""
		if isAccountUnknown && isOwner { // the owner was allowed to use that account
			continue
		}
		key := [3]string{task.Role, task.DefaultUser, node.GetTaskUser()}
		if checked[key] {
			continue
		}
		checked[key] = true
		if err := authorizeTaskAccess(ctx, live, job, task); err != nil {
			return nil, nil, err
		}
	}
	return st, job, nil
}

// tasksToAuthorize returns the tasks of a rank. The state keeps only the latest task records, whereas the
// files of all attempts stay. If an attempt lacks the rank's record, the result therefore has the job's other
// tasks too, and a task without a node for each role that has no record.
func tasksToAuthorize(st *state.State, job *pb.Job, rank int32) (tasks []*pb.Task) {
	isComplete := true
	for attempt := range st.Attempts(job.Id) {
		task := st.Task(state.TaskID(job.Id, attempt.Epoch, rank))
		isComplete = isComplete && task != nil
		tasks = append(tasks, task)
	}
	if isComplete && uint64(len(tasks)) >= job.Epoch {
		return tasks
	}
	tasks = nil
	for attempt := range st.Attempts(job.Id) {
		tasks = slices.AppendSeq(tasks, st.JobTasks(job.Id, attempt.Epoch))
	}
	for _, role := range job.Spec.Roles {
		if !slices.ContainsFunc(tasks, func(t *pb.Task) bool { return t.Role == role.Name }) {
			tasks = append(tasks, &pb.Task{JobId: job.Id, Role: role.Name})
		}
	}
	return tasks
}

// authorizeWrittenFiles returns an error if an artifact has the written files of a task that the caller may
// not see inside. It accepts every other artifact.
func (s *clusterService) authorizeWrittenFiles(ctx context.Context, live *state.State, artifact string) error {
	purpose := state.PurposeOf(live, artifact)
	if purpose.Kind != stored.WrittenFiles || isClusterOperator(ctx) && auth.FromContext(ctx).TaskID() == "" {
		return nil
	}
	if purpose.JobId != "" {
		_, job, err := s.findJobForFiles(ctx, live, purpose.JobId, purpose.Rank)
		isMissing := fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND || err == nil && job.Id != purpose.JobId
		if !isMissing {
			return err
		}
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no artifact %q", artifact).Hint("to download the files of a job, run: llmos pull JOB")
}

// authorizeWrittenFileInputs applies authorizeWrittenFiles to the inputs of a job.
func (s *clusterService) authorizeWrittenFileInputs(ctx context.Context, live *state.State, spec *pb.JobSpec) error {
	for i, role := range spec.GetRoles() {
		for k, in := range role.GetInputs() {
			if err := s.authorizeWrittenFiles(ctx, live, in.GetArtifact().GetName()); err != nil {
				return fault.From(err).At(fmt.Sprintf("roles[%d].inputs[%d].artifact", i, k), 0)
			}
		}
	}
	return nil
}
