package fsm

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// maxCronRunsReplaced is the maximum number of unfinished cron runs that one new run stops under
// the replace overlap policy.
const maxCronRunsReplaced = 100

// jobCountForSpec returns the number of jobs that submitting spec creates, including array tasks.
func jobCountForSpec(spec *pb.JobSpec) int { return 1 + int(spec.GetArray().GetCount()) }

// newChildJob returns child job n of parent. The caller must update the parent's child counts.
func (a *applier) newChildJob(parent *pb.Job, ticket admission.Ticket, n int32, blocked []string) *pb.Job {
	c := a.newJob(ticket, state.ChildJobID(parent.Id, n))
	c.Parent = parent.Id
	c.Reason = a.pendingReason(blocked)
	c.BlockedBy = blocked
	c.HookHold = parent.HookHold
	c.Held = c.HookHold != ""
	if parent.Spec.Array != nil {
		c.ArrayIndex = n
	}
	if len(blocked) == 0 {
		c.ReadyMs = a.txn.TimeMS()
	}
	return c
}

// createArrayTasks creates one child job for each index of an array job.
func (a *applier) createArrayTasks(parent *pb.Job, ticket admission.Ticket, blocked []string) *pb.Fault {
	spec := ticket.Spec()
	outputs := outputIndex{}
	number, earlier := parent.Number, a.withSingletonBlocker(parent, nil)
	for n := range a.arrayIndices(parent.Spec.Array).All() {
		blockers := a.arrayTaskBlockers(spec, n, blocked)
		if len(blockers) == 0 {
			blockers = earlier
		}
		elementTicket, checkpoint := a.resolveElementResume(parent, n, ticket)
		c := a.newChildJob(parent, elementTicket, n, blockers)
		if number != 0 {
			number++
			c.Number = number
		}
		c.EvaluationMetrics = a.inheritedEvaluationMetrics(parent, n)
		a.applyStartControls(c)
		if f := a.bindUpstreamInputs(c, outputs); f != nil {
			return f
		}
		if f := a.txn.PutJob(c); f != nil {
			return f
		}
		if f := a.inheritCheckpoint(c, checkpoint); f != nil {
			return f
		}
		if f := a.startFromStore(c.Id, a.storedElementResume(parent, n)); f != nil {
			return f
		}
	}
	return a.inheritSiteRun(parent)
}

// handleChildEnd updates a parent's counts after a child job has finished. An array job finishes
// with its last array task.
func (a *applier) handleChildEnd(c *pb.Job) *pb.Fault {
	if c.StartedMs == 0 {
		if f := a.countStartedElement(c); f != nil {
			return f
		}
	}
	parent := a.txn.Job(c.Parent)
	if parent == nil {
		return nil
	}
	next := state.CopyJob(parent)
	next.CopiesUnfinished--
	if c.State != pb.JobState_JOB_STATE_SUCCEEDED {
		next.CopiesFailed++
	}
	if c.Skipped {
		next.CopiesSkipped++
	}
	if state.IsService(next) {
		return a.handleReplicaEnd(next)
	}
	if c.Unkept != "" && next.Unkept == "" {
		next.Unkept = truncateText(a.txn.Textf("job %s: %s", c.Id, c.Unkept))
	}
	if a.ranksRuns(next) {
		a.rankRun(next, c)
	}
	if next.Spec.Array == nil || next.CopiesUnfinished > 0 {
		return a.txn.PutJob(next)
	}
	switch {
	case next.CopiesFailed == 0:
		return a.finishJob(next, pb.JobState_JOB_STATE_SUCCEEDED, 0, endCause{text: a.txn.Text("all array jobs succeeded")})
	case next.StopRequested:
		return a.finishStoppedJob(next, stopCause(next))
	case next.CopiesFailed == next.CopiesSkipped:
		return a.finishSkippedArray(next)
	}
	text := a.txn.Textf("%d of %d array jobs failed or were cancelled", next.CopiesFailed, next.Copies)
	return a.finishJob(next, pb.JobState_JOB_STATE_FAILED, 1, newEndCause(pb.EndKind_END_KIND_ELEMENTS_FAILED, text))
}

// finishSkippedArray cancels an array job whose tasks have all succeeded or been skipped. array must
// be a mutable copy.
func (a *applier) finishSkippedArray(array *pb.Job) *pb.Fault {
	array.State, array.Skipped = pb.JobState_JOB_STATE_STOPPING, true // RUNNING cannot change to CANCELLED directly
	if f := a.txn.PutJob(array); f != nil {
		return f
	}
	text := a.txn.Textf("%d of %d array jobs were skipped because their dependencies were not met", array.CopiesSkipped, array.Copies)
	return a.finishJob(state.CopyJob(array), pb.JobState_JOB_STATE_CANCELLED, 0, newEndCause(pb.EndKind_END_KIND_DEPENDENCY_UNMET, text))
}

// fireCron starts the cron run that is due at c.DueMs, subject to the job's overlap policy. A due
// time that is not after the last fired time is ignored, because a new leader may propose the same
// run again.
func (a *applier) fireCron(c *pb.FireCron, r *pb.Result) *pb.Fault {
	job := a.txn.Job(c.JobId)
	switch {
	case job == nil:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "there is no job %q", truncateText(c.JobId))
	case job.Spec.GetCron() == nil:
		return conflictError("", "job %s is not a cron job", job.Id)
	case job.State != pb.JobState_JOB_STATE_SCHEDULED || c.DueMs <= max(job.FiredMs, job.SubmittedMs):
		return nil
	case c.DueMs > a.txn.TimeMS():
		return invalidFieldError("due_ms", "the run of cron job %s is not due until %d, and the current time is %d", job.Id, c.DueMs, a.txn.TimeMS())
	}
	next := state.CopyJob(job)
	next.FiredMs = c.DueMs
	if why := a.cronSkipReason(job); why != "" {
		a.addCronSkippedEvent(job, c.DueMs, why)
		return a.txn.PutJob(next)
	}
	ticket, replaced, rejection := a.admitCronRun(job)
	if rejection != nil {
		text := a.addCronSkippedEvent(job, c.DueMs, rejection.Message)
		a.notifyCronRejection(job, text)
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
		return a.recordRejection(job.Id, "llmos "+text)
	}
	created := a.newChildJob(job, ticket, a.nextChildNumber(job), replaced)
	created.Number = a.nextJobNumbers(1)
	if f := a.txn.PutJob(created); f != nil {
		return f
	}
	next.LastRejection = ""
	next.Copies++
	next.CopiesUnfinished++
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	a.addEvent("cron.fired", job.Id, "", "", "started run %s, scheduled for %s", created.Id, formatTime(c.DueMs))
	a.addEvent("job.submitted", created.Id, "", "", "submitted by cron job %s with %s", job.Id, formatTaskCount(state.WorldSize(created.Spec)))
	r.JobId = created.Id
	if job.Spec.Cron.Overlap != pb.CronOverlap_CRON_OVERLAP_REPLACE {
		return nil
	}
	for _, id := range a.txn.OpenChildIDs(job.Id, maxCronRunsReplaced) {
		if id == created.Id {
			continue
		}
		if f := a.requestStop(a.txn.Job(id), newEndCause(pb.EndKind_END_KIND_NOT_NEEDED, "replaced by "+created.Id)); f != nil {
			return f
		}
	}
	return nil
}

// waitForReplacedRuns makes the next run of a cron job with the replace policy depend on the runs
// that still have tasks, so that two runs never overlap. It adds those runs to spec, which must not
// be shared, and returns their IDs.
func (a *applier) waitForReplacedRuns(job *pb.Job, spec *pb.JobSpec) []string {
	if !a.txn.Supports(stateversion.Pipelines) || job.Spec.Cron.Overlap != pb.CronOverlap_CRON_OVERLAP_REPLACE {
		return nil
	}
	var ids []string
	for _, run := range a.txn.ActiveChildren(job.Id, limits.Dependencies) {
		ids = append(ids, run.Id)
		spec.After = append(spec.After, &pb.Dependency{Job: run.Id, Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY})
	}
	return ids
}

// admitCronRun admits the next run of a cron job, with its inputs resolved to the current artifact
// versions. It also returns the IDs of the runs for which the new run must wait.
//
// The messages are stored, so their wording and their precedence are part of the released formats.
func (a *applier) admitCronRun(job *pb.Job) (ticket admission.Ticket, replaced []string, f *pb.Fault) {
	if a.txn.UnfinishedJobCount() >= a.txn.MaxUnfinishedJobs() {
		return ticket, nil, limitError("", "the cluster has too many unfinished jobs")
	}
	spec := proto.CloneOf(job.Spec)
	spec.Cron = nil
	resolved, inputError := a.resolveInputs(spec, jobActor(job))
	if inputError == nil {
		spec = resolved
	}
	replaced = a.waitForReplacedRuns(job, spec)
	ticket, f = a.admit(admission.For(admission.CronRun, job, spec))
	return ticket, replaced, cmp.Or(f, inputError)
}

// addCronSkippedEvent records that a cron job skipped a run, and returns the event's text.
func (a *applier) addCronSkippedEvent(job *pb.Job, dueMS int64, why string) string {
	text := a.txn.Textf("skipped the run scheduled for %s: %s", formatTime(dueMS), why)
	a.txn.AddEvent(&pb.Event{Kind: "cron.skipped", JobId: job.Id, Message: text})
	return text
}

// cronSkipReason returns the reason that a cron job needs no run now, or "".
func (a *applier) cronSkipReason(job *pb.Job) string {
	if job.Held {
		return "the job is held"
	}
	overlap := job.Spec.Cron.Overlap
	if overlap != pb.CronOverlap_CRON_OVERLAP_ALLOW && overlap != pb.CronOverlap_CRON_OVERLAP_REPLACE && job.CopiesUnfinished > 0 {
		return a.txn.Text("the previous run has not finished")
	}
	return ""
}
