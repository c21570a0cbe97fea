package api

import (
	"context"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// maxContinuingRuns limits continuing_runs for one job.
const maxContinuingRuns = 1000

// StopJob requests that a job stop. Stopping a finished job has no effect.
func (s *clusterService) StopJob(ctx context.Context, req *pb.StopJobRequest) (*pb.StopJobResponse, error) {
	st, jobs, err := s.findJobsToStop(ctx, []string{req.GetJobId()}, req.GetReason())
	if err != nil {
		return nil, err
	}
	stopped, err := s.commitStops(ctx, st, jobs, req.GetReason())
	if err != nil {
		return nil, err
	}
	return stopped[0], nil
}

// StopJobs checks all jobs first and then stops them in one Raft entry.
func (s *clusterService) StopJobs(ctx context.Context, req *pb.StopJobsRequest) (*pb.StopJobsResponse, error) {
	if n := len(req.GetJobIds()); n == 0 || n > limits.JobsPerStop {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot stop %d jobs in one request", n).
			Hint("specify 1 to %d jobs", limits.JobsPerStop).At("job_ids", 0)
	}
	st, jobs, err := s.findJobsToStop(ctx, req.JobIds, req.Reason)
	if err != nil {
		return nil, err
	}
	for _, job := range jobs {
		// The state machine would reject only this job's command, and apply the others.
		if owner := job.Serving.GetOwner(); owner != nil && job.State == pb.JobState_JOB_STATE_RUNNING {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "service %s belongs to job %s", job.Id, owner.JobId).
				Hint("omit the service, which stops when that job finishes")
		}
	}
	if req.DryRun {
		return &pb.StopJobsResponse{Jobs: newStopResponses(st, jobs)}, nil
	}
	stopped, err := s.commitStops(ctx, st, jobs, req.Reason)
	if err != nil {
		return nil, err
	}
	return &pb.StopJobsResponse{Jobs: stopped}, nil
}

// findJobsToStop validates and authorizes a stop request. It returns the state and the named jobs.
func (s *clusterService) findJobsToStop(ctx context.Context, names []string, reason string) (*state.State, []*pb.Job, error) {
	if err := checkFieldLength("reason", reason, limits.TextBytes); err != nil {
		return nil, nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	jobs := make([]*pb.Job, len(names))
	for i, name := range names {
		if _, jobs[i], err = s.findLiveOrArchivedJob(ctx, st, name, access.ManageJobs); err != nil {
			return nil, nil, err
		}
	}
	return st, jobs, nil
}

func newStopResponses(st *state.State, jobs []*pb.Job) []*pb.StopJobResponse {
	responses := make([]*pb.StopJobResponse, len(jobs))
	for i, job := range jobs {
		responses[i] = &pb.StopJobResponse{JobId: job.Id, Index: st.Index()}
	}
	return responses
}

// commitStops stops the jobs that are not archived, and returns a response for every job.
func (s *clusterService) commitStops(ctx context.Context, st *state.State, jobs []*pb.Job, reason string) ([]*pb.StopJobResponse, error) {
	responses := newStopResponses(st, jobs)
	var commands []*pb.Command
	for _, job := range jobs {
		if st.Job(job.Id) != nil {
			stop := &pb.StopJob{JobId: job.Id, User: callerUserID(ctx), Reason: reason}
			commands = append(commands, &pb.Command{Op: &pb.Command_StopJob{StopJob: stop}})
		}
	}
	if len(commands) == 0 {
		return responses, nil
	}
	results, err := proposeCommands(ctx, s.b, commands)
	if err != nil {
		return nil, err
	}
	for _, result := range results {
		if err := fault.Of(result.GetFault()); err != nil {
			return nil, err
		}
	}
	isCron := func(job *pb.Job) bool { return job.Spec.GetCron() != nil }
	if slices.ContainsFunc(jobs, isCron) {
		// Read the state again, because a run may have started just before the stop.
		if st, err = s.b.ConsistentState(ctx); err != nil {
			return nil, err
		}
	}
	for i, job := range jobs {
		responses[i].Index = results[0].Index
		if isCron(job) {
			responses[i].ContinuingRuns = st.OpenChildIDs(job.Id, maxContinuingRuns)
		}
	}
	return responses, nil
}
