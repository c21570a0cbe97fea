package fsm

import (
	"slices"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// spareHandoverTimeoutMS is how long a gang waits for promoted spares to release their resources. A
// spare's program has 30 s to do so.
const spareHandoverTimeoutMS = 35_000

// unfinishedSpares returns the warm spare jobs of a gang that have not finished.
func (a *applier) unfinishedSpares(gang *pb.Job) []*pb.Job {
	if gang.Standby == nil { // saves an index lookup for most jobs
		return nil
	}
	return a.txn.UnfinishedOwnedJobs(state.OwnerLink{JobID: gang.Id, Relation: state.Spare})
}

// createMissingSpares creates spare jobs until a gang has the number that its spec requests. Call
// it only after a task has reported that its program can wait for the next attempt. Any other
// program would start to train alone when run as a spare.
func (a *applier) createMissingSpares(gang *pb.Job) *pb.Fault {
	var ids []string
	for _, spare := range slices.DeleteFunc(a.unfinishedSpares(gang), (*pb.Job).GetStopRequested) {
		ids = append(ids, spare.Id)
	}
	for len(ids) < min(int(gang.Spec.Spares), limits.Spares) && len(gang.Spec.Roles) == 1 {
		spec, created := state.SpareSpec(gang.Spec, state.JobName(gang.Spec)), &pb.Result{}
		request := submitRequest{by: jobActor(gang), origin: admission.Spare, standby: &pb.Standby{Of: gang.Id}}
		before := a.txn.Savepoint()
		if f := a.createJob(request, spec, nil, created); f != nil {
			a.txn.Rollback(before)
			a.addEvent("job.no_spare", gang.Id, "", "", "cannot create a spare for this attempt: %s", f.Message)
			return a.recordRejection(gang.Id, "no spare was created at "+formatTime(a.txn.TimeMS())+": "+f.Message)
		}
		ids = append(ids, created.JobId)
		gang = state.CopyJob(gang)
		gang.Standby = &pb.Standby{Spares: slices.Clone(ids)}
		if f := a.txn.PutJob(gang); f != nil {
			return f
		}
	}
	return nil
}

// promoteSpares assigns the resources of running spares to the lost ranks of a requeued gang. If
// ranks are still missing afterwards, the remaining spares are stopped, because they occupy
// capacity that the gang needs.
func (a *applier) promoteSpares(gang *pb.Job, ended *pb.Attempt) *pb.Fault {
	if gang.Claim.GetKind() != pb.ClaimKind_CLAIM_KIND_REPAIR || gang.RetryMs > 0 || gang.Standby == nil {
		return a.stopSpares(gang)
	}
	places, slotless := state.VacantPlaces(gang.Claim, ended.WorldSize, a.txn.Task(ended.CauseTask))
	for _, spare := range a.unfinishedSpares(gang) {
		tasks := a.txn.JobTasks(spare.Id, spare.Epoch)
		if len(places) == 0 || len(tasks) == 0 || tasks[0].State != pb.TaskState_TASK_STATE_RUNNING || tasks[0].Desired != pb.TaskDesired_TASK_DESIRED_RUN ||
			!a.isNodeReady(tasks[0].NodeId) {
			continue
		}
		if claim := state.AssignSpareToClaim(gang.Claim, places[0], a.txn.Allocation(tasks[0].Id)); claim != nil {
			a.addEvent("job.spare_called", gang.Id, "", tasks[0].NodeId, "spare %s replaces rank %d", spare.Id, places[0]-1)
			places = places[1:]
			slotless--
			gang = state.CopyJob(gang)
			gang.Claim = claim
			gang.RetryMs = a.txn.TimeMS() + spareHandoverTimeoutMS
			why := newEndCause(pb.EndKind_END_KIND_NOT_NEEDED, a.txn.Textf("the spare replaced a rank of job %s", gang.Id))
			if f := a.txn.PutJob(gang); f != nil {
				return f
			}
			if f := a.requestStop(spare, why); f != nil {
				return f
			}
		}
	}
	if slotless > 0 {
		return a.stopSpares(gang)
	}
	return nil
}

// stopSpares stops all unfinished spares of a gang.
func (a *applier) stopSpares(gang *pb.Job) *pb.Fault {
	for _, spare := range a.unfinishedSpares(gang) {
		why := newEndCause(pb.EndKind_END_KIND_NOT_NEEDED, a.txn.Textf("job %s no longer needs this spare", gang.Id))
		if f := a.requestStop(spare, why); f != nil {
			return f
		}
	}
	return nil
}

// handleSpareEnd makes a gang that waits for the resources of its promoted spares schedulable when
// the last of those spares finishes. gang is nil if the gang was archived.
func (a *applier) handleSpareEnd(gang *pb.Job) *pb.Fault {
	if gang.GetClaim() == nil || gang.RetryMs == 0 || gang.Fruitless > 1 {
		return nil
	}
	for _, spare := range a.unfinishedSpares(gang) {
		// The gang does not wait for a spare that was already replaced.
		if spare.StopRequested && slices.Contains(gang.Standby.GetSpares(), spare.Id) {
			return nil
		}
	}
	gang = state.CopyJob(gang)
	gang.RetryMs = 0
	return a.txn.PutJob(gang)
}
