package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobreport"
	"llmos/server/schedulerinput"
)

// This file implements UpdateJobs, which modifies submitted jobs and reports the effects.
//
// The handler checks permissions, and the state machine decides which changes are valid. Each
// change is first applied to a temporary state, so a dry run returns the same errors and effects as
// a real update.

const (
	maxJobsPerUpdate  = 1000 // per request
	maxPlansPerUpdate = 8    // per response; each plan is a scheduler pass
)

// applyJobUpdates atomically applies req.Change to all jobs named in req.
func applyJobUpdates(ctx context.Context, b Backend, req *pb.UpdateJobsRequest) (*pb.UpdateJobsResponse, error) {
	if n := len(req.GetJobIds()); n == 0 || n > maxJobsPerUpdate {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot update %d jobs in one request", n).Hint("specify 1 to %d jobs", maxJobsPerUpdate).At("job_ids", 0)
	}
	st, err := b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	ids, err := resolveJobsForUpdate(ctx, st, req)
	if err != nil {
		return nil, err
	}
	cmd := &pb.Command{Op: &pb.Command_ChangeJob{ChangeJob: &pb.ChangeJob{JobId: strings.Join(ids, fsm.JobIDSeparator), Change: req.Change, User: auth.FromContext(ctx).UserID()}}}
	next, r := fsm.DryRun(st, max(st.TimeMS(), b.Now().UnixMilli()), proto.CloneOf(cmd))
	if r.Fault != nil {
		return nil, fault.Of(r.Fault)
	}
	if req.Change.Queue != nil {
		if err := checkJobsFitQueue(ctx, next, ids); err != nil {
			return nil, err
		}
	}
	a := &updateReporter{ctx: ctx, b: b, st: next}
	if !req.DryRun {
		if a.st, err = commitAndReadState(ctx, b, cmd); err != nil {
			return nil, err
		}
	}
	return a.buildResponse(ids), nil
}

// resolveJobsForUpdate returns the IDs of the jobs named in req, and checks that the caller may
// change each job.
func resolveJobsForUpdate(ctx context.Context, st *state.State, req *pb.UpdateJobsRequest) (ids []string, err error) {
	for _, name := range req.JobIds {
		job, err := auth.FindAuthorizedJob(ctx, st, name, access.ManageJobs)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(ids, job.Id) {
			ids = append(ids, job.Id)
		}
		// Moving a job requires permission to submit to the new queue, and new dependencies must be
		// visible to the caller.
		spec := &pb.JobSpec{Queue: state.JobQueue(job.Spec), After: req.Change.GetAfter().GetAfter(), Roles: job.Spec.Roles}
		if req.Change != nil && req.Change.Queue != nil {
			spec.Queue = cmp.Or(*req.Change.Queue, state.DefaultQueue)
		}
		if spec.Queue != state.JobQueue(job.Spec) && auth.FromContext(ctx).ActsForJob() {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task cannot move a job to another queue").
				Hint("move the job with your own login").At("queue", 0)
		}
		if spec.Queue == state.JobQueue(job.Spec) && spec.After == nil {
			continue
		}
		if err := auth.AuthorizeSubmit(ctx, st, spec, false); err != nil {
			return nil, err
		}
		if err := checkJobReferences(ctx, st, spec, nil); err != nil {
			return nil, err
		}
		if auth.FromContext(ctx).UserRecord().Limit() != nil {
			if err := resolveDependencyNames(ctx, st, spec); err != nil {
				return nil, err
			}
		}
	}
	return ids, nil
}

// resolveDependencyNames replaces the job names in spec.After with IDs. The state machine resolves
// names with all rights of the user, which a caller with a limited credential does not have.
func resolveDependencyNames(ctx context.Context, st *state.State, spec *pb.JobSpec) error {
	for i, d := range spec.After {
		job := auth.FindReferencedJob(ctx, st, d.GetJob(), spec.Queue)
		if job == nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q to wait for", d.GetJob()).
				Hint("submit that job first; to list the jobs, run: llmos ps --all").At(fmt.Sprintf("after[%d].job", i), 0)
		}
		d.Job = job.Id
	}
	return nil
}

// checkJobsFitQueue returns an error if a job that is not running yet could never run in its new
// queue.
func checkJobsFitQueue(ctx context.Context, next *state.State, ids []string) error {
	table := auth.FromContext(ctx).AccessTable()
	for _, id := range ids {
		job := next.Job(id)
		if job.State == pb.JobState_JOB_STATE_RUNNING && job.Spec.Array == nil {
			continue
		}
		cluster := admission.Cluster{State: next, Users: table, TimeMS: next.TimeMS(), Stage: admission.Proposal}
		if _, f := admission.Admit(cluster, admission.For(admission.Move, job, job.Spec)); f != nil {
			return fault.Of(f)
		}
		if err := schedulerinput.ValidateJob(next, job.Spec); err != nil {
			return err
		}
	}
	return nil
}

// commitAndReadState commits cmd and returns a state that includes the change.
func commitAndReadState(ctx context.Context, b Backend, cmd *pb.Command) (*state.State, error) {
	auth.SetCommandCaller(ctx, cmd, auth.FromContext(ctx).CallerIdentity(), b)
	results, err := b.Propose(ctx, cmd)
	if err != nil {
		return nil, err
	}
	if f := results[0].GetFault(); f != nil {
		return nil, fault.Of(f)
	}
	return b.ConsistentState(ctx)
}

// updateReporter describes the effects of an update. st is the state after the update.
type updateReporter struct {
	ctx   context.Context
	b     Backend
	st    *state.State
	plans int
}

func (r *updateReporter) buildResponse(ids []string) *pb.UpdateJobsResponse {
	resp := &pb.UpdateJobsResponse{}
	for _, id := range ids {
		job := r.st.Job(id)
		if job == nil {
			continue // the job has since ended and left the state
		}
		resp.Jobs = append(resp.Jobs, auth.RedactJobEnv(r.ctx, jobreport.BuildJobView(r.st, job)))
		resp.Effects = append(resp.Effects, r.describeEffect(job))
	}
	return resp
}

// describeEffect returns one sentence that describes the job's status after the update.
func (r *updateReporter) describeEffect(job *pb.Job) string {
	name := job.Id
	if job.Spec.Array != nil {
		for c := range r.st.Children(job.Id) {
			if c.State == pb.JobState_JOB_STATE_PENDING {
				job, name = c, fmt.Sprintf("%s (next array job: %s)", job.Id, c.Id)
				break
			}
		}
	}
	switch {
	case job.State == pb.JobState_JOB_STATE_SCHEDULED && job.Held:
		return name + " is held and will not start new runs"
	case job.State == pb.JobState_JOB_STATE_SCHEDULED:
		return name + " will use the new settings for future runs"
	case job.State != pb.JobState_JOB_STATE_PENDING:
		return name + r.describeRunningJob(job)
	case len(job.BlockedBy) > 0:
		return name + " is " + jobreport.DependencyWaitReason(job)
	case state.IsJobHeld(r.st, job):
		return name + " is pending: " + state.ExplainHold(r.st, job).Reason
	case job.Spec.StartAfterMs > r.st.TimeMS():
		return name + " may not start before " + time.UnixMilli(job.Spec.StartAfterMs).UTC().Format("2006-01-02 15:04 UTC")
	}
	return name + r.describePendingJob(job)
}

// describeRunningJob describes a job that is not pending, including when the time limit expires.
func (r *updateReporter) describeRunningJob(job *pb.Job) string {
	attempt := r.st.Attempt(job.Id, job.Epoch)
	if job.State == pb.JobState_JOB_STATE_RUNNING && attempt.GetEviction() == pb.EvictionKind_EVICTION_KIND_REQUEUE {
		return " is stopping its tasks, and will be pending again"
	}
	if limit := job.Spec.TimeLimitMs; limit > 0 && attempt.GetRunningMs() > 0 {
		return " is running and reaches its time limit at " + time.UnixMilli(attempt.RunningMs+limit).UTC().Format("2006-01-02 15:04 UTC")
	}
	return " is " + state.EnumText(job.State)
}

// describePendingJob describes when a pending job would start. It plans the job as if it were
// submitted now, so the result holds only for this moment.
func (r *updateReporter) describePendingJob(job *pb.Job) string {
	as := fmt.Sprintf(" is pending in queue %s with priority %d", state.JobQueue(job.Spec), job.Spec.Priority)
	if r.plans++; r.plans > maxPlansPerUpdate {
		return as
	}
	spec := proto.CloneOf(job.Spec)
	spec.After = nil
	plan, err := r.b.DryRunJob(r.ctx, spec, job.User, "")
	switch {
	case err != nil:
		return as
	case plan.GetStartsNow() && len(plan.Evicts) > 0:
		return " can start now by preempting " + strings.Join(plan.Evicts, ", ")
	case plan.GetStartsNow():
		return " can start now"
	case plan.GetExplanation().GetReason() != "":
		return as + ": " + plan.Explanation.Reason
	}
	return as
}
