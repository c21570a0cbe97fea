package api

import (
	"context"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobreport"
)

// maxRecordsPerDelete limits the job records that one Raft entry deletes, unless a single job has more.
const maxRecordsPerDelete = 10_000

// jobToDelete is a job that the caller is authorized to delete.
type jobToDelete struct {
	record  *pb.DeletedJob
	records int // the job and its child jobs
	result  *pb.JobDeletion
}

// DeleteJobs authorizes all jobs first, and then deletes the jobs that can be deleted.
func (s *clusterService) DeleteJobs(ctx context.Context, req *pb.DeleteJobsRequest) (*pb.DeleteJobsResponse, error) {
	if n := len(req.GetJobIds()); n == 0 || n > limits.JobsPerDelete {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot delete %d jobs in one request", n).
			Hint("specify 1 to %d jobs", limits.JobsPerDelete).At("job_ids", 0)
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	jobs := make([]*jobToDelete, len(req.JobIds))
	ids := make([]string, len(jobs))
	for i, name := range req.JobIds {
		if jobs[i], err = s.findJobToDelete(ctx, st, name); err != nil {
			return nil, err
		}
		ids[i] = jobs[i].record.JobId
	}
	var deletable []*jobToDelete
	for i, plan := range state.PlanDeletions(state.Begin(st, st.Index(), st.TimeMS()), ids) {
		if jobs[i].result == nil {
			jobs[i].result = plan.Result
		}
		if jobs[i].result.Fault == nil {
			deletable = append(deletable, jobs[i])
		}
	}
	if !req.DryRun {
		if err := s.commitDeletions(ctx, deletable); err != nil {
			return nil, err
		}
	}
	resp := &pb.DeleteJobsResponse{}
	for _, job := range jobs {
		resp.Jobs = append(resp.Jobs, job.result)
	}
	return resp, nil
}

// findJobToDelete resolves a name, and checks that the caller may stop the job and its child jobs.
func (s *clusterService) findJobToDelete(ctx context.Context, st *state.State, name string) (*jobToDelete, error) {
	_, job, err := s.findLiveOrArchivedJob(ctx, st, name, access.ManageJobs)
	if err != nil {
		return nil, err
	}
	found := &jobToDelete{record: &pb.DeletedJob{JobId: job.Id}}
	if st.Job(job.Id) == nil && job.Parent != "" { // the state machine cannot check an archived job
		isPart, err := s.isArchivedPart(job.Id)
		if err != nil {
			return nil, err
		}
		if isPart {
			found.result = &pb.JobDeletion{JobId: job.Id, Fault: state.PartOfJobError(job)}
		}
	}
	return found, s.addJobTree(ctx, st, found, job)
}

// isArchivedPart reports whether an archived job is an array element or a replica.
func (s *clusterService) isArchivedPart(id string) (bool, error) {
	archived, err := s.b.Archive().FindJob(id)
	if err != nil {
		return false, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the job archive: %w", err)
	}
	return archived != nil && archived.Gathered, nil
}

// addJobTree adds a job and its child jobs to found. After a transfer, the earlier runs of a cron job have
// another owner, so such a child job is authorized separately.
func (s *clusterService) addJobTree(ctx context.Context, st *state.State, found *jobToDelete, job *pb.Job) error {
	found.records++
	if job.Epoch > 0 {
		epoch := compat.AttemptEpoch(job, 1)
		if found.record.FirstEpoch == 0 || epoch < found.record.FirstEpoch {
			found.record.FirstEpoch = epoch
		}
	}
	if !state.IsParentJob(job) {
		return nil
	}
	for child := range jobreport.AllArrayTasks(s.b.Archive(), st, job.Id) {
		if child.User != job.User || state.JobQueue(child.Spec) != state.JobQueue(job.Spec) {
			if _, err := auth.AuthorizeFoundJob(ctx, child.Id, access.ManageJobs, child); err != nil {
				return err
			}
		}
		if err := s.addJobTree(ctx, st, found, child); err != nil {
			return err
		}
	}
	return nil
}

// commitDeletions deletes jobs in Raft entries of limited size, and updates the result of each job.
func (s *clusterService) commitDeletions(ctx context.Context, jobs []*jobToDelete) error {
	for len(jobs) > 0 {
		command := &pb.DeleteJobs{User: callerUserID(ctx)}
		records := 0
		for _, job := range jobs {
			records += job.records
			if records > maxRecordsPerDelete && len(command.Jobs) > 0 {
				break
			}
			command.Jobs = append(command.Jobs, job.record)
		}
		result, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_DeleteJobs{DeleteJobs: command}})
		if err != nil {
			return err
		}
		for i, deletion := range result.Deletions {
			jobs[i].result = deletion
		}
		jobs = jobs[len(command.Jobs):]
	}
	return nil
}
