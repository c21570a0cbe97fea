package access

import (
	"fmt"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// ChangeJobOwner transfers a job and its active child jobs to another user. Finished child jobs
// keep their owner. The current allocations are charged entirely to the new owner. The job does
// not gain rights that the previous owner lacks.
func ChangeJobOwner(txn *state.Txn, c *pb.GiveJob) (jobID string, f *pb.Fault) {
	a, f := beginChange(txn, c.User)
	if f != nil {
		return "", f
	}
	job := txn.FindJob(c.JobId)
	if job == nil {
		return "", fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job_id", "to list the jobs, run: llmos ps", "there is no job %q", truncateText(c.JobId))
	}
	queue := state.JobQueue(job.Spec)
	switch {
	case !Allow(a.caller, ManageJobs, queue, job.User):
		return "", a.before.DeniedError(a.caller, ManageJobs, queue)
	case job.Parent != "":
		return "", fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", fmt.Sprintf("transfer the parent job instead: llmos give %s %s", job.Parent, truncateText(c.Person)), "job %s always has the same owner as its parent job %s", job.Id, job.Parent)
	case state.RunOwnerID(job) != "" || len(job.Spec.Services) > 0 && txn.Supports(stateversion.OwnedServices):
		return "", fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", "submit the job again as the other user", "a job with services, and its services, cannot change their owner")
	case job.Spec.EachCheckpoint != nil && txn.Supports(stateversion.Evaluations):
		return "", fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", "resume the job as the other user", "a job with checkpoint.each cannot change its owner")
	case state.IsJobFinished(job.State):
		return "", fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", "", "cannot change the owner of job %s because the job has finished", job.Id)
	}
	// Return the same error for an unknown user and a non-member, so that the caller cannot
	// discover the users of other queues.
	owner, f := a.resolveUser(c.Person)
	if f != nil || !Allow(owner, SubmitJobs, queue, "") {
		return "", a.before.notMemberError(truncateText(c.Person), queue)
	}
	if owner.ID == job.User {
		return job.Id, nil
	}
	var limit *pb.RightsLimit
	if supportsLimits(txn) {
		limit = authorLimit(a.before.JobActor(job))
	}
	for _, id := range append(txn.OpenChildIDs(job.Id, -1), job.Id) {
		next := state.CopyJob(txn.Job(id))
		next.User, next.Limit = owner.ID, limit
		if f := txn.PutJob(next); f != nil {
			return "", f
		}
	}
	txn.AddEvent(&pb.Event{Kind: "job.given", JobId: job.Id, Message: txn.Textf("owner changed from %s to %s%s", a.displayName(job.User), owner.Name, a.byCallerSuffix())})
	return job.Id, nil
}

// notMemberError returns the error for a user who is not a member of queue. The hint lists users
// who can grant the role.
func (t *Table) notMemberError(name, queue string) *pb.Fault {
	return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "person", formatContactHint(t.usersWhoCanGrant(roleMember, queue), "grant the role", fmt.Sprintf("llmos user role %s member --queue %s", name, queue)),
		"no user named %q has the role %s", name, roleBinding{roleMember, queue})
}

// displayName returns the name for a user ID, or the ID itself if the user has no record.
func (a *accessChange) displayName(user string) string {
	if p := a.before.byID[user]; p != nil {
		return p.Name
	}
	if user == "" {
		return a.txn.Text("(none)")
	}
	return user
}
