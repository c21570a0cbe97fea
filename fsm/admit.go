package fsm

import (
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// admit applies the admission rules to the state of the current command.
func (a *applier) admit(request admission.Request) (admission.Ticket, *pb.Fault) {
	return admission.Admit(admission.Cluster{State: a.txn, Users: a.accessTable(), TimeMS: a.txn.TimeMS()}, request)
}

// newJob returns the record of an admitted job that the current command creates.
func (a *applier) newJob(ticket admission.Ticket, id string) *pb.Job {
	job := ticket.NewJob(id)
	job.SubmitIndex = a.txn.Index()
	job.SubmitOrdinal = a.txn.NextSubmitOrdinal()
	job.SubmittedMs = a.txn.TimeMS()
	return job
}

// recordRejection stores why a job could not create a run, an evaluation or a spare. No caller
// receives that error, so llmos why reports it.
func (a *applier) recordRejection(ownerID, text string) *pb.Fault {
	if !a.txn.Supports(stateversion.Admission) {
		return nil
	}
	owner := state.CopyJob(a.txn.Job(ownerID))
	owner.LastRejection = truncateText(text)
	return a.txn.PutJob(owner)
}
