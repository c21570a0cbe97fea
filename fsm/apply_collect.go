package fsm

import (
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// collectGarbage deletes finished jobs without allocations, idempotency keys of finished jobs,
// expired join tokens and API keys, old enrollments and usage records, and ended reservations. Jobs
// and idempotency keys are deleted oldest first. The command's limit applies to each kind
// separately.
func (a *applier) collectGarbage(c *pb.Collect) *pb.Fault {
	if c.Limit < 0 || c.Limit > maxCollectLimit {
		return invalidFieldError("limit", "invalid garbage collection limit %d: must be from 0 to %d", c.Limit, maxCollectLimit)
	}
	limit := int(c.Limit)
	if limit == 0 {
		limit = defaultCollectLimit
	}
	ids := a.txn.JobsFinishedBefore(c.JobsFinishedBeforeMs, limit)
	for _, id := range c.JobIds {
		if state.IsJobFinished(a.txn.Job(id).GetState()) && !slices.Contains(ids, id) {
			ids = a.txn.AppendDeletableJobs(ids, id, limit)
		}
	}
	lowDiskNodes := map[string]string{}
	for _, job := range c.LowDiskJobs {
		if job.GetJobId() != "" {
			lowDiskNodes[job.JobId] = job.NodeId
		}
	}
	for _, id := range ids {
		a.deleteResults(a.txn.Job(id), lowDiskNodes)
		a.deleteJob(id)
	}
	for _, id := range a.txn.RequestsBefore(c.RequestsBeforeMs, limit) {
		a.txn.DeleteRequestRecord(id)
	}
	if c.RequestsMost > 0 {
		for _, id := range a.txn.SurplusRequests(int(c.RequestsMost), maxRequestsPerCollect) {
			a.txn.DeleteRequestRecord(id)
		}
	}
	for _, id := range a.txn.TokensExpiredBefore(c.TokensExpiredBeforeMs, limit) {
		a.txn.DeleteToken(id)
	}
	for _, id := range a.txn.EnrollmentsAbsentBefore(max(c.TokensExpiredBeforeMs, 0)-access.EnrollmentRetentionMS, limit) {
		a.txn.DeleteEnrollment(id)
	}
	for _, id := range a.txn.AccessKeysExpiredBefore(c.TokensExpiredBeforeMs, limit) {
		a.txn.DeleteAccessKey(id)
	}
	for _, day := range a.txn.UsageBefore(c.UsageBeforeDay, limit) {
		a.txn.DeleteUsage(day)
	}
	for _, name := range a.txn.ReservationsEndedBefore(c.ReservationsEndedBeforeMs, limit) {
		a.txn.DeleteReservation(name)
		a.addEvent("reservation.removed", "", "", "", "reservation %s has ended", name)
	}
	a.txn.ExpireDeletedJobs()
	a.deleteExpiredVersions(c.ExpiredVersions[:min(len(c.ExpiredVersions), limit)])
	return a.deleteLowDiskCopies(c.LowDiskCopies[:min(len(c.LowDiskCopies), limit)])
}

// deleteJob deletes a finished job. If more than retainedJobNames names are stored, deleteJob also
// deletes the sequence of a name together with the last job of that name.
func (a *applier) deleteJob(id string) {
	name := state.JobName(a.txn.Job(id).GetSpec())
	a.txn.DeleteJob(id)
	if a.txn.Supports(stateversion.Archive) && a.txn.JobNameCount() > retainedJobNames {
		a.txn.DeleteNameSequence(name)
	}
}
