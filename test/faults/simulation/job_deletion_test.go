//go:build !race

package simulation

import (
	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// deleteJob deletes one of the jobs that submitRankedJob or submitSites submits, and checks that only a
// finished job is deleted.
func (u *users) deleteJob() {
	c := u.c
	var jobs []*pb.Job
	for job := range c.State().JobsFrom(nil, false) {
		if isRankedJob(job) || isSiteArray(job) {
			jobs = append(jobs, job)
		}
	}
	if len(jobs) == 0 {
		return
	}
	job := Pick(c.World, jobs...)
	result := c.commitText(`delete_jobs {jobs {job_id: %q, first_epoch: %d}}`, job.Id, compat.AttemptEpoch(job, 1))
	for _, deletion := range result.GetDeletions() {
		isGone := c.State().Job(job.Id) == nil
		if isGone != (deletion.Fault == nil) || isGone && !state.IsJobFinished(job.State) {
			c.Failf("the deletion of job %s in state %s returned %v, and removed the job: %t", job.Id, job.State, deletion, isGone)
		}
	}
}
