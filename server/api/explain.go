package api

import (
	"context"
	"fmt"
	"strings"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobreport"
	"llmos/server/jobspec"
	"llmos/server/serving"
)

// ExplainJob explains a job's current state. If the job or some of its ranks are pending, the
// explanation is the controller's main reason. Otherwise the explanation is derived from the job's
// records.
func (s *clusterService) ExplainJob(ctx context.Context, req *pb.ExplainJobRequest) (*pb.Explanation, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	st, job, err := s.findLiveOrArchivedJob(ctx, st, req.GetJobId(), access.ViewJobs)
	if err != nil {
		return nil, err
	}
	x := &pb.Explanation{JobId: job.Id, State: job.State, Events: st.JobEvents(job.Id)}
	x.Warnings = queueSecretWarnings(ctx, s.b.LocalState(), job)
	x.Warnings = append(x.Warnings, resultDeletions(st, job)...)
	steps := st.SavedSteps(job.Id)
	x.CheckpointWarnings = jobreport.CheckpointWarnings(st, job, steps)
	x.CheckpointProtection = st.CheckpointProtection(job, steps)
	if job.State == pb.JobState_JOB_STATE_PENDING {
		fillPendingExplanation(s.pendingExplanation(job), x)
		if len(job.BlockedBy) == 0 && job.Parent == "" && !state.IsJobHeld(st, job) && job.Spec.StartAfterMs <= s.nowMS(st) {
			s.suggestChangesToStartNow(ctx, job.Spec, job.User, x)
		}
	} else if why := s.serviceExplanation(job); why != nil {
		x.Reason, x.Remedy, x.Details, x.ExpectedStartMs = why.Reason, why.Remedy, why.Details, why.ExpectedStartMs
		x.Blocker = why.Blocker
		explainServedVersions(ctx, st, job, x)
	} else if job.Spec.GetArray() != nil {
		jobreport.ExplainArray(st, job, jobreport.AllArrayTasks(s.b.Archive(), st, job.Id), s.explainPendingArrayJob, x)
	} else if state.IsParentJob(job) {
		s.explainParentJob(job, x)
	} else {
		progress, lastProbe := s.b.JobProgress(job.Id), ""
		if len(progress) > 0 {
			lastProbe = serving.LastProbe(st, job, progress[0])
		}
		jobreport.ExplainJobState(st, job, lastProbe, x)
		if why := s.b.ExplainPending(job.Id); job.State == pb.JobState_JOB_STATE_RUNNING && why.GetReason() != "" {
			x.Reason, x.Remedy = why.Reason, why.Remedy
			x.Details = append(x.Details, why.Details...)
		}
		if warning := jobreport.FirstTaskWarning(progress); warning != "" {
			x.Reason += "; " + warning
		}
		view := &pb.JobView{Job: job, Attempt: st.Attempt(job.Id, job.Epoch), Progress: progress, Stalls: s.b.StalledRanks(job.Id)}
		jobreport.ExplainProblem(job, s.findProblem(view), x)
		jobreport.ExplainIdleGPUs(st, job, s.nowMS(st), x)
		s.explainOwnedServices(st, job, x)
		jobreport.ExplainBlockedTask(st, progress, x)
		jobreport.ExplainNetwork(st, job, x)
	}
	if req.GetLogs() {
		s.explainFailures(ctx, st, job, x)
	}
	jobreport.ExplainRounds(s.b.LocalState(), job, s.nowMS(st), x)
	explainHookHold(job, x)
	explainMissingBestRun(job, x)
	if job.SlurmStepError != "" {
		x.Reason += "; " + job.SlurmStepError
	}
	if job.LastRejection != "" {
		x.Reason += "; " + job.LastRejection
	}
	for _, notice := range writtenFilesNotices(s.b.LocalState(), st, job) {
		x.Reason += "; " + notice
	}
	if job.InputWarning != "" {
		x.Reason += "; warning: " + job.InputWarning
	}
	explainReplicaWarning(st, job, x)
	if job.Unkept != "" {
		x.Reason += "; " + job.Unkept
	}
	if failure := job.Store.GetError(); failure != "" && state.JobStore(st, job.Spec) != "" {
		x.Reason += "; " + failure + "; llmos keeps the copies on the nodes and retries"
	}
	x.Images = state.FindImageRecord(st.Job, job).Images()
	if last := lastEndedAttempt(st, job); last != nil && last.Cause != "" {
		x.Details = append(x.Details, fmt.Sprintf("attempt %d ended: %s", compat.AttemptNumber(job, last.Epoch), last.Cause))
	}
	return x, nil
}

// explainReplicaWarning adds the first warning that an active replica of a service got at its start.
func explainReplicaWarning(st *state.State, service *pb.Job, x *pb.Explanation) {
	if !state.IsService(service) {
		return
	}
	for replica := range st.Replicas(service.Id) {
		if state.IsActiveReplica(replica) && replica.InputWarning != "" && replica.InputWarning != service.InputWarning {
			x.Reason += "; warning: " + replica.InputWarning
			return
		}
	}
}

// explainMissingBestRun adds to x that a finished sweep has no run to provide its outputs.
func explainMissingBestRun(job *pb.Job, x *pb.Explanation) {
	best := job.GetBestRun()
	if best.GetMetric() == "" || best.JobId != "" || !state.IsJobFinished(job.State) {
		return
	}
	x.Reason += fmt.Sprintf("; the sweep has no best run for its tags and dependent jobs, because every run diverged, did not succeed or has no value for %s; "+
		"to see the reported metrics, run: llmos runs %s", best.Metric, job.Id)
}

// explainHookHold adds the hold after hook failures to x. That hold also applies to running jobs,
// services and cron jobs, whose explanations do not otherwise mention holds.
func explainHookHold(job *pb.Job, x *pb.Explanation) {
	if job.HookHold == "" || job.StopRequested {
		return
	}
	hold := state.ExplainHookHold(job)
	if !strings.Contains(x.Reason, hold.Reason) {
		x.Reason += "; " + hold.Reason
	}
	x.Remedy = hold.Remedy
	x.ExpectedStartMs = 0
}

// explainOwnedServices adds the state of a running job's services to x.
func (s *clusterService) explainOwnedServices(st *state.State, job *pb.Job, x *pb.Explanation) {
	for i, service := range st.OwnedServices(job) {
		if i == 0 && service.Serving.Owner.KeyRevoked {
			x.Reason += "; the job's service key was revoked, so the gateways reject the job's requests"
		}
		if why := s.serviceExplanation(service); why != nil {
			x.Services = append(x.Services, &pb.Explanation{JobId: service.Id, State: service.State, Reason: why.Reason, Remedy: why.Remedy})
		}
	}
}

// fillPendingExplanation copies the controller's explanation, why, into x.
func fillPendingExplanation(why, x *pb.Explanation) {
	if why.GetReason() == "" {
		x.Reason, x.Remedy = "the scheduler has not evaluated the job yet", "try again in a moment"
		return
	}
	x.Reason, x.Remedy, x.Details = why.Reason, why.Remedy, why.Details
	x.ExpectedStartMs, x.WouldStart, x.Position = why.ExpectedStartMs, why.WouldStart, why.Position
	x.Blocker = why.Blocker
}

// explainPendingArrayJob is like pendingExplanation, but the reason is never empty.
func (s *clusterService) explainPendingArrayJob(job *pb.Job) *pb.Explanation {
	x := &pb.Explanation{}
	fillPendingExplanation(s.pendingExplanation(job), x)
	return x
}

// pendingExplanation returns the reason why a job is pending: the job's unfinished dependencies if
// there are any, or else the controller's reason.
func (s *clusterService) pendingExplanation(job *pb.Job) *pb.Explanation {
	if len(job.BlockedBy) == 0 {
		return addDeadlineWarning(s.b.Now().UnixMilli(), job.Spec, s.b.ExplainPending(job.Id))
	}
	return &pb.Explanation{Reason: jobreport.DependencyWaitReason(job),
		Remedy: "the job is scheduled after its dependencies are satisfied; to check a dependency, run: llmos why " + job.BlockedBy[0]}
}

// serviceExplanation returns the controller's explanation of a running service. It returns nil for
// any other job, including a service that is stopping.
func (s *clusterService) serviceExplanation(job *pb.Job) *pb.Explanation {
	if !state.IsService(job) || job.State != pb.JobState_JOB_STATE_RUNNING {
		return nil
	}
	return s.b.ExplainPending(job.Id)
}

// explainParentJob sets the reason in x for a cron job, or for a service that is stopping or has
// ended.
func (s *clusterService) explainParentJob(job *pb.Job, x *pb.Explanation) {
	child := "replica"
	if job.Spec.GetCron() != nil {
		child = "run"
	}
	total := humanize.Plural(job.Copies, child)
	done := job.Copies - job.CopiesUnfinished - job.CopiesFailed
	x.Details = append(x.Details, fmt.Sprintf("%s created: %d unfinished, %d succeeded, %d failed", total, job.CopiesUnfinished, done, job.CopiesFailed))
	x.Reason = job.Reason
	switch {
	case state.IsJobFinished(job.State):
		if x.Reason == "" {
			x.Reason = fmt.Sprintf("%d of %s succeeded", done, total)
		}
	case job.State == pb.JobState_JOB_STATE_SCHEDULED:
		zone := job.Spec.Cron.TimeZone
		if zone == "" {
			zone = "UTC"
		}
		x.Reason = fmt.Sprintf("the cron job starts a run on the schedule %s (%s)", job.Spec.Cron.Schedule, zone)
		x.ExpectedStartMs = s.nextCronRunMS(job)
	case job.State == pb.JobState_JOB_STATE_STOPPING:
		x.Reason = fmt.Sprintf("the job is stopping; %s unfinished", humanize.Plural(job.CopiesUnfinished, child))
	default:
		x.Reason = fmt.Sprintf("%d of %s unfinished", job.CopiesUnfinished, total)
	}
}

// nextCronRunMS returns the time of a cron job's next run in Unix milliseconds, or 0 if the
// schedule is invalid.
func (s *clusterService) nextCronRunMS(job *pb.Job) int64 {
	schedule, err := jobspec.ParseCronSchedule(job.GetSpec().GetCron())
	if err != nil {
		return 0
	}
	return schedule.NextStart(job, s.b.Now().UnixMilli())
}

// lastEndedAttempt returns the job's latest attempt that is not live, or nil.
func lastEndedAttempt(st *state.State, job *pb.Job) *pb.Attempt {
	var last *pb.Attempt
	for a := range st.Attempts(job.Id) {
		if a.State != pb.AttemptState_ATTEMPT_STATE_LIVE && (last == nil || a.Epoch > last.Epoch) {
			last = a
		}
	}
	return last
}

// addDeadlineWarning appends a warning to why if the job's deadline has passed, or if the expected
// start time plus the expected duration is after the deadline.
func addDeadlineWarning(now int64, spec *pb.JobSpec, why *pb.Explanation) *pb.Explanation {
	deadline := spec.GetDeadlineMs()
	if deadline == 0 || why.GetReason() == "" {
		return why
	}
	at := time.UnixMilli(deadline).UTC().Format("2006-01-02 15:04 UTC")
	switch {
	case deadline <= now:
		why.Reason += "; the job's deadline (" + at + ") has passed"
		why.Remedy += "; the job still runs after its deadline, unless you cancel it with llmos stop"
	case max(now, why.ExpectedStartMs)+spec.ExpectedMs > deadline:
		why.Reason += "; the job is expected to miss its deadline of " + at
	}
	return why
}
