package fsm

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// submitJob creates a job, or updates a running service. A repeated request ID returns the result
// of the original request.
func (a *applier) submitJob(c *pb.SubmitJob, r *pb.Result) *pb.Fault {
	spec := c.GetSpec()
	if f := checkJobSpec(spec); f != nil {
		return f
	}
	if f := a.checkArrayOutputNames(spec); f != nil {
		return f
	}
	if f := checkSchedulingSpec(spec); f != nil {
		return f
	}
	if f := a.checkArrayIndices(spec.Array); f != nil {
		return f
	}
	if f := a.checkCheckpointAndResumeSpec(spec); f != nil {
		return f
	}
	if f := checkServiceSpec(spec); f != nil {
		return f
	}
	if len(c.User) > state.MaxIDBytes {
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(spec)
	if err != nil {
		return invalidFieldError("spec", "cannot encode the job spec: %v", err)
	}
	if len(encoded) > maxSpecBytes {
		return invalidFieldError("spec", "the job spec is %d bytes long; the limit is %d", len(encoded), maxSpecBytes)
	}
	if total := a.arraySpecBytes(len(encoded), spec.Array); total > maxArrayBytes {
		return withHint(invalidFieldError("array.count", "the specs of the array jobs would total %d bytes; the limit is %d", total, maxArrayBytes), "make the job spec smaller, or use fewer array indices")
	}
	digest := sha256.Sum256(encoded)
	request := submitRequest{by: submitter(c), taskID: c.TaskId, digest: digest[:]}
	if f := state.CheckRequestDigests(c.RequestDigests); f != nil {
		return f
	}
	request.digest = slices.Concat(request.digest, slices.Concat(c.RequestDigests...))
	if a.hasJobControl() {
		if request.payload = c.SealedPayload; len(request.payload) > maxSealedPayloadBytes {
			return invalidFieldError("payload", "the encrypted payload is %d bytes long; the limit is %d", len(request.payload), maxSealedPayloadBytes)
		}
	}
	if c.RequestId != "" {
		if !state.IsValidID(c.RequestId) {
			return invalidFieldError("request_id", "invalid request ID %q", truncateText(c.RequestId))
		}
		var seen *pb.RequestRecord
		if request.key, seen = a.findRequest(c); seen != nil {
			r.JobNumber = a.txn.Job(seen.JobId).GetNumber()
			return replayRequestResult(seen, request.digest, r)
		}
	}
	if running := a.findServiceToUpdate(c); running != nil {
		return a.updateService(running, a.keepOffRootNodes(spec, request), c.AllowFewerReplicas, request, r)
	}
	spec, blocked, f := a.resolveDependencies(a.fsm.specs.intern(spec, digest, len(encoded)), request.by)
	if f != nil {
		return f
	}
	spec, parts, f := a.resolveResume(spec, request.by)
	if f != nil {
		return f
	}
	if spec, f = a.resolveInputs(spec, request.by); f != nil {
		return f
	}
	if spec, f = a.resolveWeights(spec, request.by, nil); f != nil {
		return f
	}
	if f := a.createJob(request, a.keepOffRootNodes(spec, request), blocked, r); f != nil {
		return f
	}
	if f := a.createOwnedServices(a.txn.Job(r.JobId)); f != nil {
		return f
	}
	if f := a.startFromStore(r.JobId, c.Stored); f != nil {
		return f
	}
	return a.inheritCheckpoint(a.txn.Job(r.JobId), parts)
}

// maxSealedPayloadBytes leaves space for the overhead of the encryption.
const maxSealedPayloadBytes = limits.SlurmPayloadBytes + 256

// submitRequest describes the request behind a SubmitJob command.
type submitRequest struct {
	by      actor
	origin  admission.Origin
	taskID  string      // the task that submits the job, if any
	key     string      // idempotency key as stored; empty if the request has none
	digest  []byte      // of the submitted spec, followed by the client's digests
	payload []byte      // encrypted; set only for a Slurm batch job
	standby *pb.Standby // set only for a warm spare

	serviceOwner *pb.ServiceOwner // set only for a service that a job owns
	evaluates    string           // set only for an evaluation
}

// findRequest returns the stored form of a command's idempotency key, and the key's record if the
// request is a repetition.
func (a *applier) findRequest(c *pb.SubmitJob) (key string, seen *pb.RequestRecord) {
	if !a.txn.Supports(stateversion.Tenants) {
		return c.RequestId, a.txn.RequestRecord(c.RequestId)
	}
	return state.FindUserRequest(a.txn, c.User, c.RequestId)
}

// recordRequest stores the result of a request under the request's idempotency key, if it has one.
func (a *applier) recordRequest(request submitRequest, jobID string, revision uint64) {
	if request.key == "" {
		return
	}
	record := &pb.RequestRecord{RequestId: request.key, Index: a.txn.Index(), TimeMs: a.txn.TimeMS(), JobId: jobID, SpecSha256: request.digest, Revision: revision}
	if a.txn.Supports(stateversion.Tenants) {
		record.User = request.by.user
	}
	a.txn.PutRequestRecord(record)
}

// replayRequestResult fills r with the result of an earlier request that had the same idempotency
// key. It returns a conflict if the requests have no digest in common.
func replayRequestResult(seen *pb.RequestRecord, digest []byte, r *pb.Result) *pb.Fault {
	if !state.MatchesRequest(seen, digest) {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "use a new request ID for each different job",
			"request ID %s was already used to submit a different job, %s", seen.RequestId, seen.JobId)
	}
	r.JobId, r.Revision, r.RepeatedRequest = seen.JobId, seen.Revision, true
	return nil
}

// createJob admits and stores a new job for a validated and resolved spec. For an array job, createJob
// also creates the array tasks.
func (a *applier) createJob(request submitRequest, spec *pb.JobSpec, blocked []string, r *pb.Result) *pb.Fault {
	ticket, f := a.admit(admission.Request{Origin: request.origin, Spec: spec, Owner: request.by.user, Limit: request.by.limit,
		TaskID: request.taskID, Source: request.by.job})
	if f != nil {
		return f
	}
	name := state.JobName(spec)
	job := a.newJob(ticket, state.JobID(name, a.txn.NextJobNumber(name)))
	job.Number = a.nextJobNumbers(jobCountForSpec(spec))
	job.Reason = a.pendingReason(nil)
	job.RequestId = request.key
	job.Standby = request.standby
	job.Evaluates = request.evaluates
	job.SealedPayload = request.payload
	if !state.IsParentJob(job) {
		blocked = a.withSingletonBlocker(job, blocked)
	}
	with := formatTaskCount(state.WorldSize(spec))
	switch {
	case spec.Array != nil:
		job.State, job.Copies, job.CopiesUnfinished = pb.JobState_JOB_STATE_RUNNING, spec.Array.Count, spec.Array.Count
		job.Reason = a.txn.Textf("job array of size %d", job.Copies)
		with = a.txn.Textf("%d array jobs of %s each", job.Copies, with)
	case spec.Cron != nil:
		job.State, job.Reason = pb.JobState_JOB_STATE_SCHEDULED, truncateText(a.txn.Textf("runs on the schedule %s", spec.Cron.Schedule))
		with = a.txn.Textf("%s per run, on the schedule %s", with, truncateText(spec.Cron.Schedule))
	case spec.Service != nil:
		job.State, job.Serving = pb.JobState_JOB_STATE_RUNNING, a.initialServiceStatus(spec.Service)
		job.Reason, r.Revision = a.formatReplicaTarget(job.Serving.Replicas), job.Serving.Revision
		job.Serving.Owner = request.serviceOwner
		if f := a.syncWeights(job, nil); f != nil {
			return f
		}
		a.claimNames(job, nil, request.by)
		with = a.txn.Textf("%s per replica", with)
	case len(blocked) > 0:
		job.BlockedBy, job.Reason = blocked, a.pendingReason(blocked)
	default:
		job.ReadyMs = a.txn.TimeMS()
	}
	a.applyStartControls(job)
	if job.State == pb.JobState_JOB_STATE_PENDING {
		if f := a.bindUpstreamInputs(job, outputIndex{}); f != nil {
			return f
		}
	}
	if f := a.txn.PutJob(job); f != nil {
		return f
	}
	a.recordRequest(request, job.Id, r.Revision)
	a.addEvent("job.submitted", job.Id, "", "", "submitted%s with %s", a.txn.ByUserSuffix(job.User), with)
	r.JobId, r.JobNumber = job.Id, job.Number
	if spec.Array != nil {
		return a.createArrayTasks(job, ticket.ForElements(), blocked)
	}
	return nil
}

func formatTaskCount(n int) string {
	if n == 1 {
		return "1 task"
	}
	return fmt.Sprintf("%d tasks", n)
}

// stopJob cancels a pending job immediately, or requests that the tasks of a running job stop. A
// stopping or finished job is left unchanged.
func (a *applier) stopJob(c *pb.StopJob, r *pb.Result) *pb.Fault {
	job := a.txn.FindJob(c.JobId)
	if job == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the jobs, run: llmos ps --all", "there is no job %q", truncateText(c.JobId))
	}
	if owner := job.Serving.GetOwner(); owner != nil && job.State == pb.JobState_JOB_STATE_RUNNING {
		return conflictError("stop the job instead: llmos stop "+owner.JobId, "service %s belongs to job %s, and stops when that job finishes", job.Id, owner.JobId)
	}
	r.JobId = job.Id
	text := "stopped" + a.txn.ByUserSuffix(c.User)
	if c.Reason != "" {
		text += ": " + c.Reason
	}
	reason := &pb.EndReason{Kind: pb.EndKind_END_KIND_STOPPED, User: truncateText(c.User)}
	if c.Failed { // a failure is not attributed to a user
		reason = &pb.EndReason{Kind: pb.EndKind_END_KIND_TIME_LIMIT}
		text = cmp.Or(c.Reason, text)
	} else if c.ServiceFailed {
		reason, text = &pb.EndReason{Kind: pb.EndKind_END_KIND_START_FAILED}, c.Reason
	}
	return a.requestStop(job, endCause{reason: reason, text: truncateText(text)})
}

// stoppedExitCode is the exit code of a job that was stopped and marked as failed. The value
// matches timeout(1).
const stoppedExitCode = 124

// requestStop cancels a pending job immediately, or requests that the tasks of a running job stop.
// Array tasks and service replicas are stopped later by propagatePending, a bounded number per log
// entry. The runs of a cron job continue. A job that reached its time limit, diverged, left its
// GPUs idle or could not start ends as failed, and any other job as cancelled.
func (a *applier) requestStop(job *pb.Job, why endCause) *pb.Fault {
	next := state.CopyJob(job)
	next.StopRequested = true
	switch why.reason.GetKind() {
	case pb.EndKind_END_KIND_TIME_LIMIT, pb.EndKind_END_KIND_GPUS_IDLE:
		next.ExitCode = stoppedExitCode
	case pb.EndKind_END_KIND_DIVERGED:
		next.ExitCode = divergedExitCode
	case pb.EndKind_END_KIND_START_FAILED:
		next.ExitCode = 1
	}
	switch job.State {
	case pb.JobState_JOB_STATE_PENDING, pb.JobState_JOB_STATE_SCHEDULED:
		return a.finishStoppedJob(next, why)
	case pb.JobState_JOB_STATE_RUNNING:
		next.State = pb.JobState_JOB_STATE_STOPPING
		next.Reason = why.text
		next.EndReason = a.storedEndReason(why)
		next.Claim = nil
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
		a.addEvent("job.stopping", job.Id, "", "", "%s", why.text)
		if state.IsService(job) && job.CopiesUnfinished == 0 {
			return a.finishStoppedJob(state.CopyJob(next), why)
		}
		return a.beginEndingAttempt(a.txn.Attempt(job.Id, job.Epoch), why)
	}
	return nil
}

// finishStoppedJob finishes a job that has a stop request. Such a job has a nonzero exit code only if
// the request marked the job as failed. job must be a mutable copy.
func (a *applier) finishStoppedJob(job *pb.Job, why endCause) *pb.Fault {
	if job.ExitCode != 0 {
		return a.finishJob(job, pb.JobState_JOB_STATE_FAILED, job.ExitCode, why)
	}
	return a.finishJob(job, pb.JobState_JOB_STATE_CANCELLED, 0, why)
}

// finishJob stores a job's final state and updates its owner and the jobs that it owns. job must be
// a mutable copy.
func (a *applier) finishJob(job *pb.Job, final pb.JobState, exitCode int32, why endCause) *pb.Fault {
	job.State = final
	job.ExitCode = exitCode
	job.Reason = truncateText(why.text)
	job.EndReason = a.storedEndReason(why)
	job.FinishedMs = a.txn.TimeMS()
	job.Claim = nil
	job.BlockedBy = nil
	job.SealedPayload = nil
	clearHookHold(job)
	a.countFinishedJob(job)
	if f := a.notePartialSave(job); f != nil {
		return f
	}
	if f := a.txn.PutJob(job); f != nil {
		return f
	}
	a.addEvent(finalStateEventKinds[final], job.Id, "", "", "%s", job.Reason)
	a.notifyJobEnd(job)
	a.recordInputUse(job)
	a.recordWrittenFilesUse(job)
	a.deleteUnusedWeights(job)
	if f := a.stopSpares(job); f != nil {
		return f
	}
	if f := a.stopOwnedServices(job); f != nil {
		return f
	}
	if f := a.releaseEvaluatedCheckpoint(job); f != nil {
		return f
	}
	switch owner := state.JobOwner(job); owner.Relation {
	case state.Child:
		return a.handleChildEnd(job)
	case state.Evaluation:
		return a.recordEvaluationMetrics(job)
	case state.Spare:
		return a.handleSpareEnd(a.txn.Job(owner.JobID))
	}
	return nil
}

var finalStateEventKinds = map[pb.JobState]string{
	pb.JobState_JOB_STATE_SUCCEEDED: "job.succeeded",
	pb.JobState_JOB_STATE_FAILED:    "job.failed",
	pb.JobState_JOB_STATE_CANCELLED: "job.cancelled",
}
