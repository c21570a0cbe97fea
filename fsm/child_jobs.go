package fsm

import (
	"google.golang.org/protobuf/proto"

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

// pendingCountForSpec returns the number of pending jobs that submitting spec creates.
func pendingCountForSpec(spec *pb.JobSpec) int {
	switch {
	case spec.Array != nil:
		return int(spec.Array.Count)
	case spec.Cron != nil, spec.Service != nil:
		// cron runs and replicas are admitted individually later
		return 0
	}
	return 1
}

// childJobSpec returns the spec for the array tasks or cron runs of a parent job. All tasks of an
// array share one spec.
func childJobSpec(parent *pb.JobSpec) *pb.JobSpec {
	spec := proto.CloneOf(parent)
	spec.Array, spec.Cron = nil, nil
	return spec
}

// createChildJob stores child job n of parent. The caller must update the parent's child counts.
func (a *applier) createChildJob(parent *pb.Job, spec *pb.JobSpec, n int32, blocked []string) (*pb.Job, *pb.Fault) {
	c := a.newChildJob(parent, spec, n, blocked)
	c.Number = a.nextJobNumbers(1)
	return c, a.txn.PutJob(c)
}

func (a *applier) newChildJob(parent *pb.Job, spec *pb.JobSpec, n int32, blocked []string) *pb.Job {
	c := &pb.Job{Id: state.ChildJobID(parent.Id, n), Parent: parent.Id, Spec: spec, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: a.txn.Index(),
		SubmitOrdinal: a.txn.NextSubmitOrdinal(), User: parent.User, SubmittedMs: a.txn.TimeMS(), Reason: a.pendingReason(blocked), RetriesLeft: spec.Retries,
		BlockedBy: blocked, Limit: parent.Limit}
	if parent.Spec.Array != nil {
		c.ArrayIndex = n
	}
	if len(blocked) == 0 {
		c.ReadyMs = a.txn.TimeMS()
	}
	return c
}

// createArrayTasks creates one child job for each index of an array job.
func (a *applier) createArrayTasks(parent *pb.Job, blocked []string) *pb.Fault {
	spec, outputs := childJobSpec(parent.Spec), outputIndex{}
	number, earlier := parent.Number, a.withSingletonBlocker(parent, nil)
	for n := range a.arrayIndices(parent.Spec.Array).All() {
		blockers := a.arrayTaskBlockers(spec, n, blocked)
		if len(blockers) == 0 {
			blockers = earlier
		}
		c := a.newChildJob(parent, spec, n, blockers)
		if number != 0 {
			number++
			c.Number = number
		}
		a.applyStartControls(c)
		if f := a.bindUpstreamInputs(c, outputs); f != nil {
			return f
		}
		if f := a.txn.PutJob(c); f != nil {
			return f
		}
	}
	return nil
}

// handleChildEnd updates a parent's counts after a child job has finished. An array job finishes
// with its last array task.
func (a *applier) handleChildEnd(c *pb.Job) *pb.Fault {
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
	spec, why := a.cronRunSpec(job)
	if why != "" {
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
		a.addEvent("cron.skipped", job.Id, "", "", "skipped the run scheduled for %s: %s", formatTime(c.DueMs), why)
		return nil
	}
	replaced := a.waitForReplacedRuns(job, spec)
	created, f := a.createChildJob(job, spec, a.nextChildNumber(job), replaced)
	if f != nil {
		return f
	}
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

// cronRunSpec returns the spec of the next cron run, with its inputs resolved to the current
// artifact versions. If no run can start, cronRunSpec returns the reason instead.
func (a *applier) cronRunSpec(job *pb.Job) (*pb.JobSpec, string) {
	if why := a.cronSkipReason(job); why != "" {
		return nil, why
	}
	spec, f := a.resolveInputs(childJobSpec(job.Spec), jobActor(job))
	if f != nil {
		return nil, f.Message
	}
	return spec, ""
}

// cronSkipReason returns the reason that a cron job cannot start a run now, or "" if a run can
// start.
func (a *applier) cronSkipReason(job *pb.Job) string {
	if job.Held {
		return "the job is held"
	}
	overlap := job.Spec.Cron.Overlap
	if overlap != pb.CronOverlap_CRON_OVERLAP_ALLOW && overlap != pb.CronOverlap_CRON_OVERLAP_REPLACE && job.CopiesUnfinished > 0 {
		return a.txn.Text("the previous run has not finished")
	}
	if a.txn.UnfinishedJobCount() >= a.txn.MaxUnfinishedJobs() {
		return "the cluster has too many unfinished jobs"
	}
	if f := a.admitToQueue(childJobSpec(job.Spec), 1, ""); f != nil {
		return f.Message
	}
	return ""
}
