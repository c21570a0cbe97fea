package fsm

import (
	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// admit applies the admission rules to the state of the current command.
func (a *applier) admit(request admission.Request) (admission.Ticket, *pb.Fault) {
	return admission.Admit(admission.Cluster{State: a.txn, Users: a.accessTable(), TimeMS: a.txn.TimeMS()}, request)
}

// keepOffRootNodes returns the spec for a job that must not become root through a node's default user.
// That applies if the submitting task is not root, although its owner may use root.
func (a *applier) keepOffRootNodes(spec *pb.JobSpec, request submitRequest) *pb.JobSpec {
	if request.taskID == "" {
		return spec
	}
	account := state.AccountOfTask(a.txn, a.txn.Task(request.taskID))
	policy := access.NewAccountPolicy(a.txn, a.accessTable(), a.rightsOf(request.by), request.by.queue)
	if account.Is(state.RootAccount) || !policy.Allows(state.RootAccount) {
		return spec
	}
	spec = proto.CloneOf(spec)
	for _, role := range subjobs.Roles(spec) {
		role.NotRoot = role.User == ""
	}
	return spec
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
