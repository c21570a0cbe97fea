package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/server/schedulerinput"
)

// This file validates submitted jobs and builds the commands that store them. The handlers in
// jobs.go propose the commands.

// normalizeAndValidateSpec applies defaults to spec and validates it. The size is checked first to
// bound the cost of validation.
func normalizeAndValidateSpec(spec *pb.JobSpec) error {
	if spec == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request contains no job spec").At("spec", 0)
	}
	if n := proto.Size(spec); n > limits.SpecBytes {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the job spec is %d bytes long; the limit is %d", n, limits.SpecBytes).
			Hint("put large inputs into files that the tasks read").At("spec", 0)
	}
	jobspec.ApplyDefaults(spec)
	jobspec.NormalizeArray(spec.Array)
	for _, r := range subjobs.Roles(spec) {
		if r != nil { // only the servers set these fields
			r.Auxiliary = false
			r.NotRoot = false
		}
	}
	if err := jobspec.Validate(spec); err != nil {
		return err
	}
	return jobspec.CheckSeparateCheckpointDirs(spec)
}

// completeRoles marks the roles that do not train, and adds the ports for the job's services.
// It can reorder the roles, so it must follow the checks whose errors name a role by its index.
func completeRoles(spec *pb.JobSpec) {
	jobspec.SeparateAuxiliaryRoles(spec)
	for _, inner := range subjobs.All(spec) {
		jobspec.SeparateAuxiliaryRoles(inner)
	}
	jobspec.AddServicePorts(spec)
}

// completeSpec authorizes the data and the jobs that a valid spec refers to, and sets the fields that
// depend on the caller or on the nodes. It does the same for the jobs that are defined inside spec.
func (s *clusterService) completeSpec(ctx context.Context, st *state.State, spec *pb.JobSpec, update bool) error {
	if err := s.authorizeSubmit(ctx, st, spec, update); err != nil {
		return err
	}
	if err := setAccounts(ctx, st, spec, update); err != nil {
		return err
	}
	if err := schedulerinput.ResolveWholeNodes(st, spec); err != nil {
		return err
	}
	return forEachInnerJob(spec, func(inner *pb.JobSpec) error {
		if err := s.authorizeSubmit(ctx, st, inner, false); err != nil {
			return err
		}
		return setAccounts(ctx, st, inner, false)
	})
}

func (s *clusterService) authorizeSubmit(ctx context.Context, st *state.State, spec *pb.JobSpec, update bool) error {
	if err := auth.AuthorizeSubmit(ctx, st, spec, update); err != nil {
		return err
	}
	return s.authorizeWrittenFileInputs(ctx, st, spec)
}

// forEachInnerJob calls check for each job that is defined inside spec, and returns the first error.
func forEachInnerJob(spec *pb.JobSpec, check func(*pb.JobSpec) error) error {
	for field, inner := range subjobs.All(spec) {
		if err := check(subjobs.Derive(spec, inner)); err != nil {
			return fault.Of(subjobs.WrapFault(field, inner, fault.From(err).Fault))
		}
	}
	return nil
}

// admitSpec applies the admission rules to a completed spec of the caller. It also rejects inner jobs
// that the nodes could never run.
func admitSpec(ctx context.Context, st *state.State, now int64, stage admission.Stage, spec *pb.JobSpec, update bool) error {
	p := auth.FromContext(ctx)
	request := admission.Request{Origin: admission.Submission, Spec: spec, Owner: p.UserID(), Limit: p.UserRecord().Limit()}
	if service := serviceToUpdate(st, spec, update); service != nil {
		request = admission.For(admission.ServiceUpdate, service, spec)
		request.Limit = access.LimitAfterUpdate(service, p.UserRecord())
		request.Actor = p.UserID()
	}
	request.TaskID = p.TaskID()
	cluster := admission.Cluster{State: st, Users: p.AccessTable(), TimeMS: now, Stage: stage}
	if _, f := admission.Admit(cluster, request); f != nil {
		return fault.Of(f)
	}
	return forEachInnerJob(spec, func(inner *pb.JobSpec) error { return schedulerinput.ValidateJob(st, inner) })
}

// serviceToUpdate returns the service that a submission would update, or nil.
func serviceToUpdate(st *state.State, spec *pb.JobSpec, update bool) *pb.Job {
	if !update {
		return nil
	}
	job := st.UnfinishedJobByName(state.JobQueue(spec), spec.Name)
	if !state.IsService(job) {
		return nil
	}
	return job
}

// buildSubmitCommand validates and authorizes a submission at time now, and returns the command
// that stores the job. earlier holds the preceding submissions of the same request.
func (s *clusterService) buildSubmitCommand(ctx context.Context, st *state.State, now int64, req *pb.SubmitJobRequest,
	earlier []*pb.SubmitJobRequest, newID func() string) (*pb.Command, error) {
	keepReplicas := req.GetUpdate() && req.GetSpec().GetService().GetReplicasMax() == 0
	if err := normalizeAndValidateSpec(req.GetSpec()); err != nil {
		return nil, err
	}
	req.Spec.Queue = auth.QueueOrOnlyQueue(ctx, req.Spec.Queue)
	key := req.GetRequestId()
	if len(key) > limits.IDBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request ID is %d bytes long; the limit is %d", len(key), limits.IDBytes).At("request_id", 0)
	}
	if f := state.CheckRequestDigests(req.RequestDigests); f != nil {
		return nil, fault.Of(f)
	}
	if req.GetUpdate() && req.Spec.Kind != pb.JobKind_JOB_KIND_SERVICE {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only a service can be updated, and this is a batch job").
			Hint("submit the job without the update option").At("update", 0)
	}
	if req.GetStopFirst() && !req.GetUpdate() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "stop_first applies only to a service update").
			Hint("set update, or omit stop_first").At("stop_first", 0)
	}
	if req.GetAllowFewerReplicas() && !req.GetUpdate() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "allow_fewer_replicas applies only to a service update").
			Hint("set update, or omit allow_fewer_replicas").At("allow_fewer_replicas", 0)
	}
	if keepReplicas {
		inheritReplicaRange(st, req.Spec)
	}
	if err := s.completeSpec(ctx, st, req.Spec, req.GetUpdate()); err != nil {
		return nil, err
	}
	p := auth.FromContext(ctx)
	if !p.ActsForJob() {
		key = userRequestID(p.UserID(), key)
	}
	// Skip these checks for a repeated request, which must return the original job ID even if the
	// nodes have since been removed.
	if key == "" || !isRepeatedRequest(st, p.UserID(), key) {
		if err := checkJobReferences(ctx, st, req.Spec, earlier); err != nil {
			return nil, err
		}
		if err := admitSpec(ctx, st, now, admission.Proposal, req.Spec, req.GetUpdate()); err != nil {
			return nil, err
		}
		if err := schedulerinput.ValidateJob(st, req.Spec); err != nil {
			return nil, err
		}
	}
	if key == "" {
		key = newID()
	}
	completeRoles(req.Spec)
	completeUmasks(st, req.Spec, req.GetUpdate())
	submit := &pb.SubmitJob{RequestId: key, Spec: req.Spec, User: p.UserID(), Update: req.GetUpdate(), Limit: p.UserRecord().Limit()}
	submit.TaskId = p.TaskID()
	submit.AllowFewerReplicas = allowsFewerReplicas(req)
	submit.RequestDigests = req.RequestDigests
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: submit}}, nil
}

// setAccounts sets the default Unix account in spec. A job that a task submits already has the task's
// account.
//
// An updated service keeps its owner, so the policy is that of the owner within the caller's
// rights. The service's current accounts must meet that policy too, because a rollback uses them.
func setAccounts(ctx context.Context, st *state.State, spec *pb.JobSpec, update bool) error {
	p := auth.FromContext(ctx)
	queue := state.JobQueue(spec)
	runAs := callerRunAsPolicy(ctx, st, queue)
	if service := serviceToUpdate(st, spec, update); service != nil {
		table := p.AccessTable()
		before := schedulerinput.RunAsPolicyFor(st, table, table.JobActor(service), queue)
		runAs = schedulerinput.RunAsPolicyFor(st, table, table.Actor(service.User, access.LimitAfterUpdate(service, p.UserRecord())), queue)
		if f := runAs.CheckRoles(service.Spec); f != nil && before.CheckRoles(service.Spec) == nil {
			f.Hint = "the service already runs as that account; its owner or a cluster operator can update it"
			return fault.Of(f)
		}
	}
	if !p.ActsForJob() {
		runAs.SetDefaultAccount(spec)
	}
	return runAs.UseSubmitterAccount(st, spec)
}

// Limits on one SubmitJobs request.
const (
	maxJobsPerSubmit = 256
	maxSubmitBytes   = 4 << 20
)

// buildSubmitCommands calls buildSubmitCommand for each job in req. If any job is invalid, it
// returns no commands and an error that names the first invalid job.
func (s *clusterService) buildSubmitCommands(ctx context.Context, st *state.State, now int64, req *pb.SubmitJobsRequest, newID func() string) ([]*pb.Command, error) {
	if n, size := len(req.GetJobs()), proto.Size(req); n == 0 || n > maxJobsPerSubmit || size > maxSubmitBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request contains %d jobs and is %d bytes long; a request must contain 1 to %d jobs and be at most %d bytes long", n, size, maxJobsPerSubmit, maxSubmitBytes).
			Hint("split the jobs across several requests").At("jobs", 0)
	}
	commands := make([]*pb.Command, 0, len(req.Jobs))
	for i, one := range req.Jobs {
		if one.GetUpdate() {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a service update must be sent in a separate request").At(fmt.Sprintf("jobs[%d].update", i), 0)
		}
		cmd, err := s.buildSubmitCommand(ctx, st, now, one, req.Jobs[:i], newID)
		if err != nil {
			f := fault.From(err)
			return nil, f.At(strings.TrimSuffix(fmt.Sprintf("jobs[%d].%s", i, f.Fault.Field), "."), int(f.Fault.Line))
		}
		commands = append(commands, cmd)
	}
	return commands, nil
}

// newSubmitResponse builds the response for a committed job. st must contain the job.
func newSubmitResponse(ctx context.Context, st *state.State, spec *pb.JobSpec, res *pb.Result) *pb.SubmitJobResponse {
	resp := &pb.SubmitJobResponse{JobId: res.JobId, JobNumber: res.JobNumber, Index: res.Index, RepeatedRequest: res.RepeatedRequest, Revision: res.Revision}
	resp.Warnings = append(unenforcedLimitWarnings(st, spec), shardLimitWarnings(spec)...)
	resp.Warnings = append(resp.Warnings, queueSecretWarnings(ctx, st, st.Job(res.JobId))...)
	return resp
}

// nameConflictWarnings returns a warning for each name of a service that another queue used first.
func nameConflictWarnings(service *pb.Job) (warnings []string) {
	for _, c := range service.GetServing().GetConflicts() {
		kind := "service"
		if c.Model {
			kind = "model"
		}
		warnings = append(warnings, fmt.Sprintf("another queue used the %s name %s first, so an API key for both queues does not reach this service by that name; "+
			"choose another name, or use an API key for queue %s", kind, c.Name, state.JobQueue(service.Spec)))
	}
	return slices.Compact(warnings)
}

// newBatchSubmitResponse builds the SubmitJobs response, which has a job or a fault for each
// submission.
func newBatchSubmitResponse(ctx context.Context, st *state.State, commands []*pb.Command, results []*pb.Result) *pb.SubmitJobsResponse {
	resp := &pb.SubmitJobsResponse{}
	for i, res := range results {
		one := &pb.SubmittedJob{Refused: res.Fault}
		if res.Fault == nil {
			submit := commands[i].GetSubmitJob()
			one.Job = newSubmitResponse(ctx, st, submit.Spec, res)
		}
		resp.Jobs = append(resp.Jobs, one)
	}
	return resp
}
