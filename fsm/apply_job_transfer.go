package fsm

import (
	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// giveJob transfers a job, its active child jobs and its spares to another user. Finished child
// jobs keep their owner. The current allocations are charged entirely to the new owner.
func (a *applier) giveJob(c *pb.GiveJob, r *pb.Result) *pb.Fault {
	transfer, f := access.AuthorizeTransfer(a.txn, c)
	if f != nil {
		return f
	}
	job := transfer.Job
	r.JobId = job.Id
	if transfer.Owner == job.User {
		return nil
	}
	ticket, f := a.admit(admission.Request{Origin: admission.Transfer, Spec: job.Spec, Owner: transfer.Owner, Limit: transfer.Limit, Source: job})
	if f != nil {
		f.Message = "cannot transfer job " + job.Id + ": " + f.Message
		return f
	}
	ids := append(a.txn.OpenChildIDs(job.Id, -1), job.Id)
	if a.txn.Supports(stateversion.Admission) {
		for _, spare := range a.unfinishedSpares(job) {
			ids = append(ids, spare.Id)
		}
	}
	for _, id := range ids {
		next := state.CopyJob(a.txn.Job(id))
		if len(next.PersonalSecrets) > 0 && (next.Epoch > 0 || continuesWrittenFiles(next)) {
			return conflictError("stop the job, and let the other user submit it again",
				"cannot transfer job %s: the tasks and files of %s can contain the personal secret %s",
				job.Id, id, next.PersonalSecrets[0])
		}
		ticket.SetOwner(next)
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
	}
	a.txn.AddEvent(&pb.Event{Kind: "job.given", JobId: job.Id, Message: transfer.Description})
	return nil
}
