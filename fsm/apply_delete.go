package fsm

import (
	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// deleteJobs deletes finished jobs as the garbage collection does, but does not archive them. It also
// deletes their written files.
func (a *applier) deleteJobs(c *pb.DeleteJobs, r *pb.Result) *pb.Fault {
	if len(c.Jobs) > limits.JobsPerDelete {
		return invalidFieldError("jobs", "cannot delete %d jobs in one command; the limit is %d", len(c.Jobs), limits.JobsPerDelete)
	}
	ids := make([]string, len(c.Jobs))
	for i, job := range c.Jobs {
		ids[i] = job.GetJobId()
		if !state.IsValidID(ids[i]) {
			return invalidFieldError("jobs", "invalid job ID %q", truncateText(ids[i]))
		}
	}
	for i, plan := range state.PlanDeletions(a.txn, ids) {
		r.Deletions = append(r.Deletions, plan.Result)
		if plan.Result.Fault == nil {
			a.applyDeletionPlan(plan, c.Jobs[i].FirstEpoch)
		}
	}
	if len(ids) == 1 {
		r.JobId = ids[0] // the audit log files the entry under this job
	}
	a.txn.ExpireDeletedJobs()
	return nil
}

// applyDeletionPlan deletes the records of a plan. It skips the records that an earlier plan has
// deleted, because a command can name a job twice, or name a cron job and one of its runs.
func (a *applier) applyDeletionPlan(plan state.DeletionPlan, firstEpoch uint64) {
	archivedBefore := len(a.txn.ArchivedJobs())
	for _, id := range plan.Jobs {
		if a.txn.Job(id) != nil {
			a.deleteJob(id)
		}
	}
	for _, v := range plan.Versions {
		if a.txn.ArtifactVersion(v.Artifact, v.Version) != nil {
			a.txn.DeleteArtifactVersion(v)
			a.updateArtifactAfterRemoval(v)
		}
	}
	a.txn.RecordDeletion(plan.Result.JobId, firstEpoch, archivedBefore)
}
