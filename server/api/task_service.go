package api

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/subjobs"
	"llmos/server/auth"
	"llmos/server/jobinput"
	"llmos/server/jobspec"
)

// This file implements TaskService, which agents call on behalf of a task. The handlers verify that
// the agent's node runs the task and that the task belongs to the job's latest attempt. They then
// call the ordinary user handlers with the current permissions of the job's owner.
//
// The service has no state of its own. A job that a task submitted is recognized by its request ID,
// whose prefix contains the ID of the submitting job.

type taskService struct {
	pb.UnimplementedTaskServiceServer
	b    Backend
	jobs *clusterService
}

// callingTask holds the state's records of the task that makes a call.
type callingTask struct {
	st   *state.State
	task *pb.Task
	job  *pb.Job
}

// authenticateTask looks up the calling task and returns a context with the permissions of the
// job's owner.
func (s *taskService) authenticateTask(ctx context.Context, of *pb.Attempted) (context.Context, callingTask, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return ctx, callingTask{}, err
	}
	a, err := findCallingTask(st, auth.FromContext(ctx).MemberID(), of)
	if err == nil {
		ctx, err = auth.ContextAsJobOwner(ctx, a.job, a.task.Id)
	}
	return ctx, a, err
}

// findCallingTask looks up a task. It returns an error unless the task is live, runs on node and
// belongs to the job's latest attempt.
func findCallingTask(st *state.State, node string, of *pb.Attempted) (callingTask, error) {
	t := st.Task(of.GetTaskId())
	if t == nil {
		return callingTask{}, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no task %s", fault.Quoted(of.GetTaskId()))
	}
	if t.NodeId != node {
		return callingTask{}, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "task %s is not assigned to node %s, which sent the request", t.Id, node)
	}
	a := callingTask{st: st, task: t, job: st.Job(t.JobId)}
	switch {
	case of.Epoch != t.Epoch || a.job.GetEpoch() != t.Epoch:
		return a, fault.New(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "attempt %d of job %s has ended; the latest attempt is %d", compat.AttemptNumber(a.job, of.Epoch), t.JobId, compat.AttemptCount(a.job))
	case state.IsTaskTerminal(t.State) || state.IsJobFinished(a.job.State):
		return a, fault.New(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "task %s has finished", t.Id)
	}
	return a, nil
}

// GetStepImage implements pb.TaskServiceServer.
func (s *taskService) GetStepImage(ctx context.Context, req *pb.StepImageRequest) (*pb.StepImageResponse, error) {
	caller, err := findCallingTask(s.b.LocalState(), auth.FromContext(ctx).MemberID(), req.GetTask())
	if err != nil {
		return nil, err
	}
	return s.b.RequestStepImage(ctx, caller.task.Id, req.Image)
}

// SubmitForTask submits a job to the queue of the calling task's job.
func (s *taskService) SubmitForTask(ctx context.Context, req *pb.SubmitForTaskRequest) (*pb.SubmitForTaskResponse, error) {
	ctx, a, err := s.authenticateTask(ctx, req.GetTask())
	if err != nil {
		return nil, err
	}
	if err := a.checkCanSubmit(); err != nil {
		return nil, err
	}
	if n := len(req.RequestId); n > limits.IDBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request ID is %d bytes long; the limit is %d", n, limits.IDBytes).At("request_id", 0)
	}
	spec := req.Spec
	if spec == nil {
		// The file name has no directory, because relative paths cannot be resolved on the server.
		file, err := jobspec.ParseFile("the job file", state.JobName(a.job.Spec)+".yaml", req.File)
		if err == nil {
			err = cmp.Or(jobinput.CheckTaskImports(file.Imports()), file.RejectProjects())
		}
		if err != nil {
			return nil, fault.From(err)
		}
		spec = file.Spec
		a.inheritUmask(spec)
	}
	resp, err := s.jobs.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: req.RequestId, RequestDigests: req.RequestDigests, Spec: spec})
	if err != nil {
		return nil, err
	}
	return &pb.SubmitForTaskResponse{JobId: resp.JobId, RepeatedRequest: resp.RepeatedRequest, Warnings: resp.Warnings}, nil
}

func (c callingTask) checkCanSubmit() error {
	if err := c.checkSubmitPermission(); err != nil {
		return err
	}
	// A job that reaches its time limit often submits its own continuation.
	continues := access.HasManagePermission(c.job.Spec) && c.job.EndReason.GetKind() == pb.EndKind_END_KIND_TIME_LIMIT
	if c.job.StopRequested && !continues {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "job %s is stopping and can no longer submit jobs", c.job.Id)
	}
	return nil
}

// checkSubmitPermission returns an error unless the task's job has the permission submit or manage.
func (c callingTask) checkSubmitPermission() error {
	if slices.Contains(c.job.Spec.May, jobspec.PermissionSubmit) || access.HasManagePermission(c.job.Spec) {
		return nil
	}
	f := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the tasks of %s are not allowed to submit jobs", c.job.Id)
	for owner := range c.st.Owners(c.job) {
		if owner.Relation == state.Submitted {
			return f.Hint("a job that was submitted by a task cannot submit jobs; submit all jobs from the original task")
		}
	}
	return f.Hint("add may: [submit] to the job file, or pass --may submit to llmos run")
}

// confineSubmittedSpec restricts a job that a task submits. The job must use the same queue, and
// may submit jobs itself only if the task has the manage permission. Roles get the task's Unix
// account by default, and admission rejects any other account.
func (c callingTask) confineSubmittedSpec(spec *pb.JobSpec) error {
	own := state.JobQueue(c.job.Spec)
	if spec.Queue == "" {
		spec.Queue = own
	}
	if queue := state.JobQueue(spec); queue != own {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the tasks of %s can submit jobs only to their own queue %s, not to %s", c.job.Id, own, queue).
			Hint("omit the queue field").At("queue", 0)
	}
	if len(spec.May) > 0 && (!access.HasManagePermission(c.job.Spec) || c.job.Spec.Shared && !spec.Shared) {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a job that is submitted by a task cannot have permission to submit jobs").
			Hint("omit the may field, and submit all jobs from this task").At("may", 0)
	}
	account := state.AccountOfTask(c.st, c.task)
	for _, r := range spec.Roles {
		if r != nil {
			r.User = cmp.Or(r.User, account.Named)
		}
	}
	c.inheritProject(spec)
	for field, inner := range subjobs.All(spec) {
		queue := inner.GetQueue()
		if inner == nil {
			continue // validation rejects the entry
		}
		if err := c.confineSubmittedSpec(inner); err != nil {
			return fault.From(err).At(field+"."+fault.From(err).Fault.Field, 0)
		}
		inner.Queue = queue
	}
	return nil
}

// inheritProject copies the task's uploaded code and environment to each role of spec that has the
// task's image and names neither a working directory nor a project of its own.
func (c callingTask) inheritProject(spec *pb.JobSpec) {
	i := slices.IndexFunc(c.job.Spec.Roles, func(r *pb.RoleSpec) bool { return r.Name == c.task.Role })
	if i < 0 {
		return
	}
	own, inherited := c.job.Spec.Roles[i], false
	for _, r := range spec.Roles {
		if r == nil || r.Image != own.Image || slices.ContainsFunc(r.Inputs, jobspec.IsProjectInput) {
			continue
		}
		for _, in := range own.Inputs {
			if jobspec.IsProjectInput(in) && (r.Workdir == "" || r.Workdir == own.Workdir) {
				r.Inputs, inherited = append(r.Inputs, proto.CloneOf(in)), true
			}
		}
	}
	if inherited {
		jobspec.RequirePlatform(spec, c.st.Node(c.task.NodeId).GetTaskPlatform())
	}
}

// GetForTask returns the status of the calling task's job, or of a job that this job submitted. Any
// other job is reported as not found.
func (s *taskService) GetForTask(ctx context.Context, req *pb.GetForTaskRequest) (*pb.GetForTaskResponse, error) {
	ctx, a, err := s.authenticateTask(ctx, req.GetTask())
	if err != nil {
		return nil, err
	}
	if req.JobId == "" || req.JobId == a.job.Id {
		return &pb.GetForTaskResponse{JobId: a.job.Id, State: a.job.State, Reason: newJobHider(ctx, s.b).HideInText(a.job.Reason), ExitCode: a.job.ExitCode, Peers: a.listPeers()}, nil
	}
	view, err := s.jobs.GetJob(ctx, &pb.GetJobRequest{JobId: req.JobId})
	if kind := fault.Kind(err); err != nil && kind != pb.ErrorKind_ERROR_KIND_NOT_FOUND && kind != pb.ErrorKind_ERROR_KIND_DENIED {
		return nil, err
	}
	job := view.GetJob()
	if !a.st.IsOwnedBy(job, a.job.Id) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s did not submit a job with ID %s", a.job.Id, fault.Quoted(req.JobId)).
			Hint("a task can access only the jobs that its own job submitted; use the job ID that the submission returned")
	}
	reason := job.Reason
	if view.WaitingReason != "" {
		reason = view.WaitingReason
	}
	return &pb.GetForTaskResponse{JobId: job.Id, State: job.State, Reason: newJobHider(ctx, s.b).HideInText(reason), ExitCode: job.ExitCode}, nil
}

// listPeers returns the tasks of the calling task's attempt, sorted by rank.
func (c callingTask) listPeers() (out []*pb.TaskPeer) {
	for t := range c.st.JobTasks(c.job.Id, c.task.Epoch) {
		out = append(out, &pb.TaskPeer{Rank: t.Rank, Role: t.Role, Index: t.Index, Host: rankaddr.Host(c.st.Node(t.NodeId))})
	}
	slices.SortFunc(out, func(x, y *pb.TaskPeer) int { return int(x.Rank - y.Rank) })
	return out
}
