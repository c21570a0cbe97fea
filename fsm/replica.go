package fsm

import (
	"cmp"
	"fmt"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// applyProbeResult copies the readiness probe result from a report to a running task, and reports
// whether the readiness changed. task must be a mutable copy. Only the tasks of service replicas
// track readiness.
func (a *applier) applyProbeResult(task *pb.Task, report *pb.TaskReport) bool {
	if task.Ready == report.Answers || !state.IsReplica(a.txn.Job(task.JobId)) {
		return false
	}
	task.Ready, task.Reason = report.Answers, ""
	if !task.Ready {
		task.Reason = truncateText(report.Reason)
	}
	return true
}

// refreshReplicaReadiness updates a replica's readiness from its newest attempt, and does nothing
// for other jobs. The cost is independent of the gang size.
func (a *applier) refreshReplicaReadiness(jobID string) *pb.Fault {
	job := a.txn.Job(jobID)
	if !state.IsReplica(job) {
		return nil
	}
	if f := a.cancelWeightsTrial(job); f != nil {
		return f
	}
	job = a.txn.Job(jobID)
	why := a.notReadyReason(job)
	if ready := why == ""; ready == job.Replica.Ready {
		return nil
	}
	next := state.CopyJob(job)
	next.Replica = state.CopyReplicaStatus(job.Replica)
	r := next.Replica
	r.Ready = !r.Ready
	if r.Ready {
		r.ReadyMs = a.txn.TimeMS()
	}
	if r.RetireMs == 0 { // a retiring replica keeps its retirement reason
		r.Reason = why
	}
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	if r.Ready {
		if f := a.markWeightsProven(a.txn.Job(job.Parent)); f != nil {
			return f
		}
		a.txn.ReplaceEvent(&pb.Event{Kind: "replica.ready", JobId: jobID, Message: a.txn.Text("the replica is ready for requests")})
	} else {
		a.txn.ReplaceEvent(&pb.Event{Kind: "replica.unready", JobId: jobID, Message: a.txn.Textf("the replica is not ready: %s", why)})
	}
	return a.assignSlots(a.txn.Job(job.Parent))
}

// notReadyReason returns the reason that a replica cannot serve requests, or "" if the replica is
// ready. A replica is ready when all its tasks are running and rank 0 passes its probes. It becomes
// ready only with the current weights.
func (a *applier) notReadyReason(job *pb.Job) string {
	attempt := a.txn.Attempt(job.Id, job.Epoch)
	if attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return truncateText(a.txn.Textf("attempt %d is ending (%s)", a.attemptNumber(job, job.Epoch), attempt.GetCause()))
	}
	if _, running, _ := a.txn.AttemptTaskCounts(job.Id, job.Epoch); running < attempt.WorldSize {
		return a.txn.Text("not all tasks are running")
	}
	if first := a.txn.Task(state.TaskID(job.Id, job.Epoch, 0)); !first.GetReady() {
		return cmp.Or(first.GetReason(), a.txn.Text("health probes are failing"))
	}
	if !job.Replica.Ready && job.Replica.Weights != nil && state.HasOldWeights(a.txn.Job(job.Parent), job) {
		return a.txn.Text("the replica is loading the current weights")
	}
	return ""
}

// handleReplicaEnd stores a service after one of its replicas has finished, and deletes surplus
// finished replicas. A stopping service finishes with its last replica. service must be a mutable
// copy.
func (a *applier) handleReplicaEnd(service *pb.Job) *pb.Fault {
	if service.State == pb.JobState_JOB_STATE_STOPPING && service.CopiesUnfinished == 0 {
		return a.finishStoppedJob(service, stopCause(service))
	}
	if f := a.txn.PutJob(service); f != nil {
		return f
	}
	for _, id := range a.txn.SurplusReplicas(service.Id, state.RetainedFinishedReplicas) {
		a.txn.DeleteJob(id)
	}
	a.deleteUnusedWeights(service)
	return a.assignSlots(service)
}

// cancelRetiredReplica cancels a retired replica that has no live tasks, as if a stop had been
// requested. job must be a mutable copy.
func (a *applier) cancelRetiredReplica(job *pb.Job, reason string) *pb.Fault {
	job.State, job.StopRequested = pb.JobState_JOB_STATE_STOPPING, true
	if f := a.txn.PutJob(state.CopyJob(job)); f != nil {
		return f
	}
	return a.finishJob(job, pb.JobState_JOB_STATE_CANCELLED, 0, newEndCause(pb.EndKind_END_KIND_NOT_NEEDED, reason))
}

// retireReplica marks a replica as retiring, so that the replica receives no new requests.
func (a *applier) retireReplica(job *pb.Job, reason string) *pb.Fault {
	if job.Replica.RetireMs > 0 || state.IsJobFinished(job.State) {
		return nil
	}
	next := state.CopyJob(job)
	next.Replica = state.CopyReplicaStatus(job.Replica)
	r := next.Replica
	r.RetireMs, r.RetireIndex, r.Reason = a.txn.TimeMS(), a.txn.Index(), reason
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	a.addEvent("replica.retired", job.Id, "", "", "the replica is retiring and accepts no new requests: %s", reason)
	return nil
}

// lookupReplicas returns the replicas with the given IDs, or an error if an ID is not a replica of
// service.
func (a *applier) lookupReplicas(service *pb.Job, field string, ids []string) ([]*pb.Job, *pb.Fault) {
	out := make([]*pb.Job, len(ids))
	for i, id := range ids {
		out[i] = a.txn.Job(id)
		if out[i].GetParent() != service.Id {
			return nil, withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, staleDecisionHint, "service %s has no replica %q", service.Id, truncateText(id)),
				fmt.Sprintf("%s[%d]", field, i))
		}
	}
	return out, nil
}

// replicaSpec returns the spec for a replica of one revision of a service.
func (a *applier) replicaSpec(service *pb.Job, revision *pb.JobSpec) *pb.JobSpec {
	owner := service.Serving.GetOwner()
	if !a.txn.Supports(stateversion.GuardedReplicas) || owner != nil && !owner.Guarded {
		return revision
	}
	return subjobs.WithGuard(revision)
}

// startReplicas creates up to n replicas, stopping at the queue or cluster job limit. It returns
// the limit error only if no replica could be created. service must be a mutable copy, because its
// child counts are updated.
func (a *applier) startReplicas(service *pb.Job, spec *pb.JobSpec, revision uint64, n int32) *pb.Fault {
	if n > 0 { // otherwise spec can be nil
		spec = a.replicaSpec(service, spec)
	}
	for started := range n {
		ticket, f := a.admit(admission.For(admission.Replica, service, spec))
		if f != nil && started > 0 {
			return nil
		} else if f != nil {
			return f
		}
		replica := a.newChildJob(service, ticket, a.nextChildNumber(service), nil)
		replica.Replica = &pb.ReplicaStatus{Revision: revision, OwnerId: state.RunOwnerID(service)}
		if f := a.txn.PutJob(replica); f != nil {
			return f
		}
		service.Copies++
		service.CopiesUnfinished++
		a.addEvent("job.submitted", replica.Id, "", "", "submitted by service %s as a replica of revision %d, with %s", service.Id, revision,
			formatTaskCount(state.WorldSize(spec)))
	}
	return nil
}
