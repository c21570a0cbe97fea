package access

import (
	"fmt"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// A Transfer is an authorized change of a job's owner.
type Transfer struct {
	Job         *pb.Job
	Owner       string          // ID of the new owner
	Limit       *pb.RightsLimit // keeps the job from gaining rights that the previous owner lacks
	Description string          // for the job's event
}

// AuthorizeTransfer checks a GiveJob command, and returns the change that the command requests.
func AuthorizeTransfer(txn *state.Txn, c *pb.GiveJob) (*Transfer, *pb.Fault) {
	a, f := beginChange(txn, c.User)
	if f != nil {
		return nil, f
	}
	job := txn.FindJob(c.JobId)
	if job == nil {
		return nil, fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job_id", "to list the jobs, run: llmos ps", "there is no job %q", truncateText(c.JobId))
	}
	queue := state.JobQueue(job.Spec)
	switch {
	case !Allow(a.caller, ManageJobs, queue, job.User):
		return nil, a.before.DeniedError(a.caller, ManageJobs, queue)
	case job.Parent != "":
		return nil, fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", fmt.Sprintf("transfer the parent job instead: llmos give %s %s", job.Parent, truncateText(c.Person)), "job %s always has the same owner as its parent job %s", job.Id, job.Parent)
	case state.RunOwnerID(job) != "" || len(job.Spec.Services) > 0 && txn.Supports(stateversion.OwnedServices):
		return nil, fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", "submit the job again as the other user", "a job with services, and its services, cannot change their owner")
	case job.Spec.EachCheckpoint != nil && txn.Supports(stateversion.Evaluations):
		return nil, fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", "resume the job as the other user", "a job with checkpoint.each cannot change its owner")
	case state.IsJobFinished(job.State):
		return nil, fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, "job_id", "", "cannot change the owner of job %s because the job has finished", job.Id)
	}
	// Return the same error for an unknown user and a non-member, so that the caller cannot
	// discover the users of other queues.
	owner, f := a.resolveUser(c.Person)
	if f != nil || !Allow(owner, SubmitJobs, queue, "") {
		return nil, a.before.notMemberError(truncateText(c.Person), queue)
	}
	transfer := &Transfer{Job: job, Owner: owner.ID}
	transfer.Description = txn.Textf("owner changed from %s to %s%s", a.displayName(job.User), owner.Name, a.byCallerSuffix())
	if supportsLimits(txn) {
		transfer.Limit = authorLimit(a.before.JobActor(job))
	}
	return transfer, nil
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
