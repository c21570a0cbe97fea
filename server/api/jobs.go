package api

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobreport"
	"llmos/server/serviceupdate"
)

const (
	maxNameLen        = 2 * limits.IDBytes // for names in lookups; an artifact name may include a tag
	maxReasonsPerPage = 50                 // pending jobs per page that get a pending reason
	reasonsTimeBudget = time.Second / 8    // applies after minReasonsPerPage; each reason may scan all pending jobs
	minReasonsPerPage = 3
)

// clusterService implements ClusterService.
type clusterService struct {
	pb.UnimplementedClusterServiceServer
	b                 Backend
	log               *slog.Logger
	whatIfTimeout     time.Duration // overrides the constant of the same name if nonzero; for tests
	activeSeriesReads atomic.Int32  // GetSeries calls in progress
	partitionLabels   partitionLabelCache
	slurmJobs         jobreport.SlurmIndex
}

// SubmitJob validates a job and commits it. Repeating a request ID returns the same job. If
// req.Update is set and a service with the same name is running, the spec becomes the service's
// next revision.
func (s *clusterService) SubmitJob(ctx context.Context, req *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	resp, err := s.commitJob(ctx, req)
	if err != nil || !req.StopFirst {
		return resp, err
	}
	return resp, serviceupdate.AcceptDowntime(ctx, handlerClient{s}, resp)
}

// commitJob stores a job or a service's next revision. It stops no replicas.
func (s *clusterService) commitJob(ctx context.Context, req *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	if err := confineTaskSubmissions(ctx, s.b, req); err != nil {
		return nil, err
	}
	st := s.b.LocalState()
	cmd, err := s.buildSubmitCommand(ctx, st, s.nowMS(st), req, nil, s.b.NewRequestID)
	if err == nil {
		err = s.resolveStoreResume(ctx, st, cmd.GetSubmitJob())
		if err == nil {
			err = s.sealPayload(req, cmd.GetSubmitJob())
		}
	}
	if err != nil {
		return nil, err
	}
	warnings, err := s.checkUpdateCapacity(ctx, st, req, cmd.GetSubmitJob())
	if err != nil {
		return nil, err
	}
	if rollback := rollbackCommand(st, req.Spec, callerUserID(ctx)); req.GetUpdate() && rollback != nil {
		rollback.AllowFewerReplicas = cmd.GetSubmitJob().AllowFewerReplicas
		if res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: rollback}}); err == nil { // on error, fall back to a normal update
			resp := &pb.SubmitJobResponse{JobId: rollback.JobId, Index: res.Index, Revision: rollback.Revision + 1, Warnings: warnings}
			s.reportBlockedUpdate(ctx, resp)
			return resp, nil
		}
	}
	res, err := s.proposeCommand(ctx, cmd)
	if err != nil {
		return nil, err
	}
	resp := newSubmitResponse(ctx, s.b.LocalState(), req.GetSpec(), res)
	if req.Spec.Service != nil {
		resp.Warnings = append(resp.Warnings, warnings...)
		resp.Warnings = append(resp.Warnings, nameConflictWarnings(s.b.LocalState().Job(res.JobId))...)
		s.reportBlockedUpdate(ctx, resp)
	}
	return resp, nil
}

// SubmitJobs validates all jobs first and then commits them in one Raft entry.
func (s *clusterService) SubmitJobs(ctx context.Context, req *pb.SubmitJobsRequest) (*pb.SubmitJobsResponse, error) {
	if err := confineTaskSubmissions(ctx, s.b, req.GetJobs()...); err != nil {
		return nil, err
	}
	st := s.b.LocalState()
	commands, err := s.buildSubmitCommands(ctx, st, s.nowMS(st), req, s.b.NewRequestID)
	if err != nil {
		return nil, err
	}
	for i, cmd := range commands {
		if err := s.resolveStoreResume(ctx, st, cmd.GetSubmitJob()); err != nil {
			return nil, err
		}
		if _, err := s.checkUpdateCapacity(ctx, st, req.Jobs[i], cmd.GetSubmitJob()); err != nil {
			return nil, err
		}
		if err := s.sealPayload(req.Jobs[i], cmd.GetSubmitJob()); err != nil {
			return nil, err
		}
	}
	results, err := proposeCommands(ctx, s.b, commands)
	if err != nil {
		return nil, err
	}
	return newBatchSubmitResponse(ctx, s.b.LocalState(), commands, results), nil
}

// proposeCommand commits one command. A fault in the result is returned as an error.
func (s *clusterService) proposeCommand(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	return proposeCommand(ctx, s.b, cmd)
}

func proposeCommand(ctx context.Context, b Backend, cmd *pb.Command) (*pb.Result, error) {
	results, err := proposeCommands(ctx, b, []*pb.Command{cmd})
	if err != nil {
		return nil, err
	}
	if err := fault.Of(results[0].GetFault()); err != nil {
		return nil, err
	}
	return results[0], nil
}

// proposeCommands commits commands in one Raft entry on behalf of the caller, and returns one
// result per command.
func proposeCommands(ctx context.Context, b Backend, commands []*pb.Command) ([]*pb.Result, error) {
	who, _ := CallerFromContext(ctx)
	for _, cmd := range commands {
		auth.SetCommandCaller(ctx, cmd, who, b)
	}
	results, err := b.Propose(ctx, commands...)
	if err == nil && len(results) != len(commands) {
		err = fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "proposed %d Raft commands, but received %d results", len(commands), len(results))
	}
	return results, err
}

// callerUserID returns the user ID under which the caller appears in records.
func callerUserID(ctx context.Context) string { return auth.FromContext(ctx).UserID() }

func checkFieldLength(field, name string, limit int) error {
	if len(name) <= limit {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the value is %d bytes long; the limit is %d", len(name), limit).At(field, 0)
}

// GetJob returns the job with the given ID or name.
func (s *clusterService) GetJob(ctx context.Context, req *pb.GetJobRequest) (*pb.JobView, error) {
	st, err := s.readState(ctx, req.GetStale())
	if err != nil {
		return nil, err
	}
	if req.GetRequestId() != "" {
		return s.getJobOfRequest(ctx, st, req.RequestId)
	}
	name, err := s.resolveNameBeforeRequest(ctx, st, req.GetJobId(), req.GetBeforeRequestId())
	if err != nil {
		return nil, err
	}
	st, job, err := s.findLiveOrArchivedJob(ctx, st, name, access.ViewJobs)
	if err != nil {
		return nil, err
	}
	return auth.RedactJobEnv(ctx, s.buildJobView(st, job)), nil
}

// findLiveOrArchivedJob looks up a job and checks that the caller may perform action on it. It also
// returns the state that contains the job. For an archived job, that is a temporary state built
// from the archive.
func (s *clusterService) findLiveOrArchivedJob(ctx context.Context, st *state.State, name string, action *access.Action) (*state.State, *pb.Job, error) {
	name, err := auth.ResolveJobName(ctx, st, name)
	if err != nil {
		return nil, nil, err
	}
	job, err := auth.FindResolvedJob(ctx, st, name, action)
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return st, job, err
	}
	archived, job, failed := jobreport.LoadArchivedJob(s.b.Archive(), st, name, auth.JobVisibilityFilter(ctx))
	if failed != nil {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the job archive: %w", failed)
	} else if job == nil {
		return nil, nil, err
	}
	job, err = auth.AuthorizeFoundJob(ctx, name, action, job)
	return archived, job, err
}

// nowMS returns the later of the cluster time and this server's clock, in Unix milliseconds.
func (s *clusterService) nowMS(st *state.State) int64 { return max(st.TimeMS(), s.b.Now().UnixMilli()) }

// readState returns the local state if stale is set, and a consistent state otherwise.
func (s *clusterService) readState(ctx context.Context, stale bool) (*state.State, error) {
	if stale {
		return s.b.LocalState(), nil
	}
	return s.b.ConsistentState(ctx)
}

// buildJobView returns a job with its latest attempt, events and task progress. The view shares
// records with the state, so the records must not be modified.
func (s *clusterService) buildJobView(st *state.State, job *pb.Job) *pb.JobView {
	v := jobreport.BuildJobView(st, job)
	v.Events = st.JobEvents(job.Id)
	s.addTelemetry(v)
	if state.IsService(job) {
		v.Replicas = s.replicaViews(st, job)
	}
	v.ServiceIds = jobreport.OwnedServiceIDs(s.b.Archive(), s.b.LocalState(), job)
	v.LogsExpireMs = jobreport.LogsExpireMS(s.b.LocalState(), job)
	v.SiteRun = jobreport.FindSiteRun(s.b.LocalState(), job)
	return v
}

// addTelemetry sets the fields of v that are not stored in the replicated state.
func (s *clusterService) addTelemetry(v *pb.JobView) {
	switch v.Job.State {
	case pb.JobState_JOB_STATE_PENDING:
		why := s.pendingExplanation(v.Job)
		v.WaitingReason, v.ExpectedStartMs = why.GetReason(), why.GetExpectedStartMs()
	case pb.JobState_JOB_STATE_SCHEDULED:
		v.ExpectedStartMs = s.nextCronRunMS(v.Job)
	case pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_STOPPING:
		if state.IsService(v.Job) {
			v.Service = s.b.ServiceView(v.Job.Id)
			return
		}
		v.Progress, v.ExpectedEndMs = s.b.JobProgress(v.Job.Id), s.b.ExpectedEndMS(v.Job.Id)
		v.Stalls = s.b.StalledRanks(v.Job.Id)
		if v.Job.State == pb.JobState_JOB_STATE_RUNNING && v.Attempt.GetRunningMs() == 0 {
			v.WaitingReason = cmp.Or(s.b.ExplainPending(v.Job.Id).GetReason(), jobreport.FirstTaskWarning(v.Progress)) // waiting for some ranks or for their prerequisites
		}
	default:
		v.Progress = s.b.JobProgress(v.Job.Id) // the last report, if this leader still has it
	}
	v.Metrics = jobreport.JobMetrics(s.b.LocalState(), v.Job, v.Progress)
	v.Problem = s.findProblem(v)
}

// ListJobs returns one page of jobs in submission order.
func (s *clusterService) ListJobs(ctx context.Context, req *pb.ListJobsRequest) (*pb.ListJobsResponse, error) {
	st, err := s.readState(ctx, req.GetStale())
	if err != nil {
		return nil, err
	}
	reasons, start := 0, s.b.Now()
	resolve := func(name string, filter func(*pb.Job) bool) (string, error) {
		return auth.PreferOwnJob(ctx, st, name, filter)
	}
	var slurm *jobreport.SlurmQuery
	if req.GetSlurm() != nil {
		slurm = s.slurmJobs.Query(st, req.Slurm, start.UnixMilli())
	}
	return jobreport.ListJobs(s.b.Archive(), st, req, slurm, auth.JobVisibilityFilter(ctx), resolve, func(v *pb.JobView) {
		if auth.RedactJobEnv(ctx, v); req.GetStoredOnly() {
			return
		}
		if v.Job.State == pb.JobState_JOB_STATE_PENDING {
			reasons++
		}
		if v.Job.State != pb.JobState_JOB_STATE_PENDING || reasons <= minReasonsPerPage || reasons <= maxReasonsPerPage && s.b.Now().Sub(start) < reasonsTimeBudget {
			s.addTelemetry(v)
		}
	})
}

// UpdateJobs modifies submitted jobs atomically: either all named jobs change or none does.
func (s *clusterService) UpdateJobs(ctx context.Context, req *pb.UpdateJobsRequest) (*pb.UpdateJobsResponse, error) {
	return applyJobUpdates(ctx, s.b, req)
}
