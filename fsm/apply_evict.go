package fsm

import (
	"fmt"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// evictAttempt ends a live attempt. All tasks are stopped with their grace period, and the job
// becomes pending again after the last task ends.
func (a *applier) evictAttempt(e *pb.Eviction) *pb.Fault {
	job := a.txn.Job(e.GetJobId())
	if job == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "retry scheduling", "there is no job %q", truncateText(e.GetJobId()))
	}
	words := a.txn.Text(state.DescribeEviction(e.Kind))
	if words == "" || e.Kind == pb.EvictionKind_EVICTION_KIND_REQUEUE { // only ChangeJob requeues
		return invalidFieldError("kind", "unknown eviction kind %d", e.Kind)
	}
	attempt := a.txn.Attempt(job.Id, e.Epoch)
	if attempt == nil || e.Epoch != job.Epoch {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "retry scheduling",
			"the eviction is for attempt %d of job %s, but the latest attempt is %d", e.Epoch, job.Id, job.Epoch)
	}
	if attempt.State != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "retry scheduling", "attempt %d of job %s is already %s", e.Epoch, job.Id,
			state.EnumText(attempt.State))
	}
	if job.Spec.NoPreempt && state.IsPreemption(e.Kind) {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "preempt a different job", "job %s cannot be preempted", job.Id)
	}
	if e.ForJob != "" && e.ForJob != job.Id {
		if other := a.txn.Job(e.ForJob); other == nil || state.IsJobFinished(other.State) {
			return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "retry scheduling", "job %q no longer needs capacity, so job %s is not preempted for it",
				truncateText(e.ForJob), job.Id)
		}
		words += a.txn.Textf(" (to free capacity for job %s)", e.ForJob)
	}
	if e.Reason != "" {
		words += ": " + e.Reason
	}
	if f := a.endEvictedAttempt(attempt, words, e); f != nil {
		return f
	}
	kind := "job.preempted"
	if e.Kind == pb.EvictionKind_EVICTION_KIND_RESIZE {
		kind = "job.resized"
	}
	a.addEvent(kind, job.Id, "", "", "attempt %d was %s", a.attemptNumber(job, e.Epoch), truncateText(words))
	return a.notifyEviction(job)
}

// endEvictedAttempt starts to end an evicted attempt. If the eviction names a task as the cause,
// the job also avoids that task's node.
func (a *applier) endEvictedAttempt(attempt *pb.Attempt, text string, e *pb.Eviction) *pb.Fault {
	why := newEndCause(compat.EvictionEndKind(e.Kind), text)
	why.eviction = e
	task := a.txn.Task(e.TaskId)
	if task.GetJobId() != attempt.JobId || task.GetEpoch() != attempt.Epoch {
		return a.beginEndingAttempt(attempt, why)
	}
	if f := a.beginEndingAttempt(attempt, why.withTask(task)); f != nil {
		return f
	}
	return a.avoidNode(task.JobId, task.NodeId, task.Epoch)
}

// requeueEvicted returns an evicted job to its original queue position without consuming a retry.
// job must be a mutable copy.
func (a *applier) requeueEvicted(job *pb.Job, attempt *pb.Attempt) *pb.Fault {
	if attempt.Eviction == pb.EvictionKind_EVICTION_KIND_RESIZE {
		job.Resizes++
	} else if attempt.Eviction != pb.EvictionKind_EVICTION_KIND_REQUEUE {
		job.Preemptions++
	}
	return a.requeueJob(job, attempt)
}

// setClaim sets or clears a job's claim, which reserves capacity for the job's next attempt. A
// claim is rejected if the job has finished or is still running, for example because the
// accompanying eviction was rejected.
func (a *applier) setClaim(c *pb.SetClaim) *pb.Fault {
	job := a.txn.Job(c.GetJobId())
	if job == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "retry scheduling", "there is no job %q", truncateText(c.GetJobId()))
	}
	if c.Claim == nil {
		return a.putClaim(job, nil)
	}
	if f := a.checkClaim(job, c.Claim); f != nil {
		return f
	}
	claim := &pb.Claim{Kind: c.Claim.Kind, UntilMs: min(c.Claim.UntilMs, maxTimeMS), Counts: c.Claim.Counts, Reason: truncateText(c.Claim.Reason)}
	for _, slot := range c.Claim.Slots {
		if a.txn.Node(slot.GetNodeId()) != nil {
			claim.Slots = append(claim.Slots, slot)
		}
	}
	if f := a.putClaim(job, claim); f != nil {
		return f
	}
	why := ""
	if claim.Reason != "" {
		why = ": " + claim.Reason
	}
	a.addEvent("job.claimed", job.Id, "", "", "capacity for %s is reserved %s%s", formatTaskCount(len(claim.Slots)), a.formatClaimNodes(claim), why)
	return nil
}

func (a *applier) checkClaim(job *pb.Job, c *pb.Claim) *pb.Fault {
	if f := a.checkCanClaim(job); f != nil {
		return f
	}
	switch {
	case c.Kind < pb.ClaimKind_CLAIM_KIND_REPAIR || c.Kind > pb.ClaimKind_CLAIM_KIND_RESIZE:
		return invalidFieldError("claim.kind", "unknown kind %d of capacity claim", c.Kind)
	case c.UntilMs <= a.txn.TimeMS():
		return invalidFieldError("claim.until_ms", "the expiry time of the capacity claim is in the past")
	case len(c.Slots) == 0 || len(c.Slots) > maxTasks:
		return invalidFieldError("claim.slots", "invalid capacity claim for %d tasks: must be for 1 to %d tasks", len(c.Slots), maxTasks)
	case job.Claim == nil && a.txn.ClaimCount() >= maxClaims:
		return limitError("wait until some capacity claims have expired", "the cluster has reached the limit of %d jobs with reserved capacity", a.txn.ClaimCount())
	}
	for i, slot := range c.Slots {
		field := fmt.Sprintf("claim.slots[%d]", i)
		if !isValidQuantity(slot.GetCpuMilli()) || !isValidQuantity(slot.GetMemoryBytes()) || !isValidQuantity(slot.GetDiskBytes()) || len(slot.GetDevices()) > maxDevices {
			return invalidFieldError(field, "invalid capacity claim of %d millicores, %d bytes of memory and %d devices", slot.GetCpuMilli(), slot.GetMemoryBytes(), len(slot.GetDevices()))
		}
	}
	if len(c.Counts) > 0 {
		_, f := resolveRoleCounts(job, c.Counts)
		return f
	}
	return nil
}

// checkCanClaim returns an error unless capacity can be reserved for a job. The job must be pending
// without dependencies, or its attempt must be ending after an eviction or a node loss.
func (a *applier) checkCanClaim(job *pb.Job) *pb.Fault {
	if job.State == pb.JobState_JOB_STATE_PENDING && len(job.BlockedBy) == 0 {
		return nil
	}
	attempt := a.txn.Attempt(job.Id, job.Epoch)
	if job.State == pb.JobState_JOB_STATE_RUNNING && attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_ENDING && (attempt.Preempted || attempt.Lost) {
		return nil
	}
	return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "retry scheduling", "job %s is not waiting to be scheduled: its state is %s", job.Id, state.EnumText(job.State))
}

// putClaim stores a job's claim. A nil claim releases the reserved capacity.
func (a *applier) putClaim(job *pb.Job, claim *pb.Claim) *pb.Fault {
	if job.Claim == nil && claim == nil {
		return nil
	}
	next := state.CopyJob(job)
	next.Claim = claim
	return a.txn.PutJob(next)
}

func (a *applier) formatClaimNodes(c *pb.Claim) string {
	names := make([]string, 0, maxNamesInMessage)
	last := ""
	for _, slot := range c.Slots {
		if slot.NodeId == last {
			continue
		}
		if len(names) == maxNamesInMessage {
			return "on " + strings.Join(names, ", ") + " and others"
		}
		last = slot.NodeId
		names = append(names, a.txn.Node(last).GetName())
	}
	return "on " + strings.Join(names, ", ")
}
