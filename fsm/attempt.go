package fsm

import (
	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// beginEndingAttempt marks a live attempt as ending and requests that its tasks stop. An attempt
// that is already ending keeps its first cause, unless the new cause is a lost node or a blameless
// failure.
func (a *applier) beginEndingAttempt(attempt *pb.Attempt, why endCause) *pb.Fault {
	switch {
	case attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_ENDING && why.nodeLost && !attempt.Lost && !attempt.Preempted:
		return a.attributeFailureToNode(attempt, why)
	case attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_ENDING && why.is(pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED) && !attempt.Lost && !attempt.Preempted && !attempt.Blameless:
		return a.attributeFailureToNode(attempt, why)
	case attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE:
		return nil
	}
	next := state.CopyAttempt(attempt)
	next.State = pb.AttemptState_ATTEMPT_STATE_ENDING
	a.setAttemptEndCause(next, why)
	if f := a.txn.PutAttempt(next); f != nil {
		return f
	}
	for _, task := range a.txn.JobTasks(attempt.JobId, attempt.Epoch) {
		if !state.IsTaskLive(task.State) || task.Desired == pb.TaskDesired_TASK_DESIRED_STOP {
			continue
		}
		stop := state.CopyTask(task)
		stop.Desired = pb.TaskDesired_TASK_DESIRED_STOP
		if f := a.txn.PutTask(stop); f != nil {
			return f
		}
	}
	return a.refreshReplicaReadiness(attempt.JobId)
}

// attributeFailureToNode replaces the cause of an ending attempt with a node failure: the node was
// lost, or its container runtime killed the task. Ranks on other nodes often lose their peer and
// exit before the node failure is known. The original cause is appended to the message, and the job
// does not consume a retry.
func (a *applier) attributeFailureToNode(attempt *pb.Attempt, why endCause) *pb.Fault {
	why.text = a.txn.Textf("%s; earlier failure: %s", why.text, attempt.Cause)
	why.exitCode = 0
	next := state.CopyAttempt(attempt)
	a.setAttemptEndCause(next, why)
	return a.txn.PutAttempt(next)
}

// finishAttemptIfDone ends an attempt once it has no live tasks. The job then succeeds, is
// cancelled, is requeued or fails.
func (a *applier) finishAttemptIfDone(jobID string, epoch uint64) *pb.Fault {
	attempt := a.txn.Attempt(jobID, epoch)
	if attempt == nil || attempt.State == pb.AttemptState_ATTEMPT_STATE_ENDED {
		return nil
	}
	live, _, succeeded := a.txn.AttemptTaskCounts(jobID, epoch)
	if live > 0 {
		return nil
	}
	next := state.CopyAttempt(attempt)
	next.State, next.EndedMs = pb.AttemptState_ATTEMPT_STATE_ENDED, a.txn.TimeMS()
	if f := a.txn.PutAttempt(next); f != nil {
		return f
	}
	access.DeleteKeysOfAttempt(a.txn, jobID, epoch)
	if f := a.endOutputParts(a.txn.Job(jobID), epoch); f != nil {
		return f
	}
	if f := a.rejectStepWithUnknownShards(attempt); f != nil {
		return f
	}
	job := state.CopyJob(a.txn.Job(jobID))
	if attempt.RunningMs > 0 {
		job.RunMs += a.txn.TimeMS() - attempt.RunningMs
	}
	if f := a.flushJobCharges(job); f != nil {
		return f
	}
	if f := a.recordReplicaCrash(job, attempt); f != nil {
		return f
	}
	why := attemptEndCause(attempt)
	switch {
	case succeeded == attempt.WorldSize && job.EndReason.GetKind() != pb.EndKind_END_KIND_DIVERGED && !a.overridesSuccess(job, attempt):
		job.Unkept = a.describeUnsavedOutputs(jobID, epoch)
		a.moveOutputTags(job)
		return a.finishJob(job, pb.JobState_JOB_STATE_SUCCEEDED, 0, endCause{text: a.txn.Text("all tasks succeeded")})
	case job.StopRequested:
		return a.finishStoppedJob(job, stopCause(job))
	case job.Replica.GetRetireMs() > 0: // a retiring replica was about to be stopped anyway
		return a.cancelRetiredReplica(job, attempt.Cause)
	case a.refusesRestart(job, attempt):
		return a.finishJob(job, pb.JobState_JOB_STATE_FAILED, 1, why)
	case attempt.Preempted:
		if f := a.requeueEvicted(job, attempt); f != nil {
			return f
		}
		return a.stopSpares(job)
	case (attempt.Lost || attempt.Blameless && a.txn.Supports(stateversion.DurableContent)) && a.hasLostResumeCheckpoint(job):
		return a.finishJob(job, pb.JobState_JOB_STATE_FAILED, 1, why)
	case attempt.Lost || attempt.Blameless:
		if limit := a.giveUpReason(job, attempt); limit != "" {
			why.text = a.txn.Textf("%s; %s", why.text, limit)
			return a.finishJob(job, pb.JobState_JOB_STATE_FAILED, 1, why)
		}
		return a.requeueJob(job, attempt)
	case a.isSiteLeftOut(job):
		return a.finishJob(job, pb.JobState_JOB_STATE_FAILED, attempt.ExitCode, why)
	case a.restartsInPlace(job, attempt):
		return a.requeueJob(job, attempt)
	case job.RetriesLeft > 0:
		job.RetriesLeft--
		return a.requeueJob(job, attempt)
	}
	return a.finishJob(job, pb.JobState_JOB_STATE_FAILED, attempt.ExitCode, why)
}

// requeueJob makes a job pending again after an attempt has ended. job must be a mutable copy.
func (a *applier) requeueJob(job *pb.Job, attempt *pb.Attempt) *pb.Fault {
	job.State, job.ReadyMs = pb.JobState_JOB_STATE_PENDING, a.txn.TimeMS()
	job.Reason = truncateText(a.txn.Textf("attempt %d ended (%s); waiting to be rescheduled", a.attemptNumber(job, attempt.Epoch), attempt.Cause))
	a.setRetryBackoff(job, attempt)
	if f := a.txn.PutJob(job); f != nil {
		return f
	}
	a.addEvent("job.requeued", job.Id, attempt.CauseTask, "", "%s; retries left: %d", job.Reason, job.RetriesLeft)
	return a.promoteSpares(job, attempt)
}

// attemptNumber returns the number that stored text shows for the job's attempt with the given
// epoch.
func (a *applier) attemptNumber(job *pb.Job, epoch uint64) uint64 {
	if !a.txn.Supports(stateversion.AttemptNumbers) {
		return epoch
	}
	return compat.AttemptNumber(job, epoch)
}
