package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// The ChangeJob command modifies submitted jobs: priority, queue, time limit, deadline,
// dependencies, hold, and position among the owner's other jobs. A changed job keeps its submission
// order and its progress. Package server/api authorizes the request first.

// JobIDSeparator separates the job IDs in a ChangeJob command. The command changes all listed jobs
// or none.
const JobIDSeparator = ","

// jobChanger applies a ChangeJob command to one job and its array tasks.
type jobChanger struct {
	applier *applier
	txn     *state.Txn
	change  *pb.JobChange
	user    string // requests the change
	// changedSpecs maps each original spec to its changed spec, so that array tasks continue to
	// share one spec.
	changedSpecs map[*pb.JobSpec]*pb.JobSpec
	blocked      []string // IDs of the unfinished jobs among the new dependencies
	outputs      outputIndex
}

// changeJob applies a change to every job that the command names, with the same validation as for
// new jobs. It returns the error of the first job that cannot be changed, and the caller rolls
// back. The result holds the ID of the first job.
func (a *applier) changeJob(c *pb.ChangeJob, r *pb.Result) *pb.Fault {
	txn := a.txn
	if c.GetChange() == nil || proto.Equal(c.Change, &pb.JobChange{}) {
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "change", "specify a field to change, such as the priority", "the request changes nothing")
	}
	if !a.hasJobControl() {
		c = proto.CloneOf(c)
		c.Change.Requeue, c.Change.Slurm, c.Change.StartAfterMs, c.Change.Parallel = false, nil, nil, nil
	}
	first := ""
	for _, id := range strings.Split(c.JobId, JobIDSeparator) {
		job := txn.FindJob(id)
		if job == nil {
			return fieldError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "to list the jobs, run: llmos ps --all", "there is no job %.80q", id)
		}
		if first == "" {
			first = job.Id
		}
		if steps := c.Change.GetSlurm().GetSteps(); len(steps) > 0 {
			if f := a.recordSlurmSteps(job, steps); f != nil {
				return f
			}
			continue
		}
		if text := c.Change.GetSlurm().GetStepError(); text != "" && txn.Supports(stateversion.SlurmStepErrors) {
			if f := a.recordSlurmStepError(job, text); f != nil {
				return f
			}
			continue
		}
		k := &jobChanger{applier: a, txn: txn, change: c.Change, user: c.User, changedSpecs: map[*pb.JobSpec]*pb.JobSpec{}, outputs: outputIndex{}}
		if f := k.applyToJob(job); f != nil {
			return f
		}
		txn.AddEvent(&pb.Event{Kind: "job.changed", JobId: job.Id, Message: "changed" + a.txn.ByUserSuffix(c.User) + ": " + a.describeJobChange(c.Change)})
	}
	r.JobId = first
	return nil
}

// applyToJob changes one job. For an array job, applyToJob also changes the array tasks that are
// neither finished nor stopping.
func (jc *jobChanger) applyToJob(job *pb.Job) *pb.Fault {
	if release := (&pb.JobChange{Held: proto.Bool(false)}); job.HookHold != "" && jc.change.Held != nil && !*jc.change.Held {
		if f := jc.applier.releaseHookHold(job.Id); f != nil {
			return f
		}
		if (state.IsService(job) || state.IsReplica(job)) && proto.Equal(jc.change, release) {
			return nil // a service accepts no other change
		}
		job = jc.txn.Job(job.Id)
	}
	if f := jc.checkAllowed(job); f != nil {
		return f
	}
	// A user's hold replaces a hook's hold, which the end of an outage would release.
	if job.HookHold != "" && jc.change.GetHeld() && jc.txn.Supports(stateversion.HookEvidence) {
		if f := jc.applier.releaseHookHold(job.Id); f != nil {
			return f
		}
		job = jc.txn.Job(job.Id)
	}
	spec, f := jc.buildSpec(job)
	if f != nil {
		return f
	}
	ticket, f := jc.admit(job, spec)
	if f != nil {
		return f
	}
	next := state.CopyJob(job)
	ticket.SetSpec(next)
	if job.Spec.Array != nil {
		if f := jc.putJob(job, next, nil); f != nil {
			return f
		}
		return jc.changeArrayTasks(next)
	}
	return jc.putJob(job, next, jc.blocked)
}

// changeArrayTasks applies an admitted change to the tasks of an array.
func (jc *jobChanger) changeArrayTasks(array *pb.Job) *pb.Fault {
	for _, id := range jc.txn.OpenChildIDs(array.Id, limits.ArraySize) {
		task := jc.txn.Job(id)
		next := state.CopyJob(task)
		next.Spec = jc.arrayTaskSpec(task)
		blockers := jc.applier.arrayTaskBlockers(array.Spec, task.ArrayIndex, jc.blocked)
		if f := jc.putJob(task, next, blockers); f != nil {
			return f
		}
	}
	return nil
}

// admit admits the changed spec of a job. An operator can always restrict a job, even if the job's
// owner has lost access.
func (jc *jobChanger) admit(job *pb.Job, spec *pb.JobSpec) (admission.Ticket, *pb.Fault) {
	request := admission.For(admission.Adjustment, job, spec)
	request.Actor = jc.user
	request.Reorders = jc.change.After != nil || jc.change.Parallel != nil
	old := job.Spec
	getsMoreTime := old.TimeLimitMs > 0 && (spec.TimeLimitMs == 0 || spec.TimeLimitMs > old.TimeLimitMs)
	setsPriority := jc.change.Priority != nil
	switch {
	case state.JobQueue(spec) != state.JobQueue(old):
		request.Origin = admission.Move
		request.FromQueue = state.JobQueue(old)
		request.Pending = jc.pendingJobCount(job)
	case setsPriority && (spec.Priority > old.Priority || getsMoreTime):
		request.Origin = admission.PriorityRaise
	case setsPriority:
		request.Origin = admission.PriorityCut
	case getsMoreTime:
		request.Origin = admission.Extension
	}
	return jc.applier.admit(request)
}

// checkAllowed returns an error if the job's kind or state does not permit the requested change.
func (jc *jobChanger) checkAllowed(job *pb.Job) *pb.Fault {
	c, isPending := jc.change, job.State == pb.JobState_JOB_STATE_PENDING || job.State == pb.JobState_JOB_STATE_SCHEDULED || job.Spec.Array != nil
	switch {
	case state.IsJobFinished(job.State):
		return fieldConflictError("", "submit the job again", "job %s %s, and a finished job cannot be changed", job.Id, finalStateText[job.State])
	case job.State == pb.JobState_JOB_STATE_STOPPING:
		return fieldConflictError("", "submit the job again after it has stopped", "job %s is being stopped", job.Id)
	case state.IsService(job) || state.IsReplica(job):
		return fieldConflictError("", "edit the service file, then run: llmos serve FILE", "%s is a service and cannot be changed like a job", cmp.Or(job.Parent, job.Id))
	case !isPending && c.Queue != nil && *c.Queue != state.JobQueue(job.Spec):
		return fieldConflictError("queue", "omit the queue; only a pending job can move to another queue", "job %s is already running, and its resources count against queue %s until it finishes", job.Id, state.JobQueue(job.Spec))
	case c.Queue != nil && *c.Queue != state.JobQueue(job.Spec) && (len(jc.applier.unfinishedServices(job)) > 0 || job.Spec.EachCheckpoint != nil):
		return fieldConflictError("queue", "submit the job again with --queue", "job %s has services or checkpoint.each, so it cannot move to another queue", job.Id)
	case c.Requeue && job.Spec.NoRequeue:
		return fieldConflictError("requeue", "submit the job again", "job %s was submitted with requeue disabled", job.Id)
	case c.StartAfterMs != nil && (!isPending || job.Spec.Cron != nil || *c.StartAfterMs < 0):
		return fieldConflictError("start_after_ms", "", "the start time of job %s cannot be changed, because the job is not pending or the time is negative", job.Id)
	case c.Parallel != nil && (job.Spec.Array == nil || *c.Parallel < 0):
		return fieldConflictError("parallel", "", "the limit of running elements applies only to a whole array, and cannot be negative")
	case c.Slurm != nil && job.Spec.Slurm == nil:
		return fieldConflictError("slurm", "", "job %s was not submitted with a Slurm command, so its name and comment cannot be changed", job.Id)
	case !isPending && c.GetHeld() && !c.Requeue:
		return fieldConflictError("held", "to stop the job, run: llmos stop "+job.Id, "job %s is already running; only a pending job can be held", job.Id)
	case !isPending && c.After != nil:
		return fieldConflictError("after", "omit the after field", "job %s is already running, so its dependencies cannot be changed", job.Id)
	case !isPending && c.First:
		return fieldConflictError("first", "omit the first option", "job %s is already running, so it cannot be moved ahead of other jobs", job.Id)
	case job.Parent != "" && (c.Queue != nil || c.After != nil):
		return fieldConflictError("", "update the parent job "+job.Parent, "job %s inherits its queue and dependencies from its parent job %s", job.Id, job.Parent)
	case c.Priority != nil && (*c.Priority < 0 || *c.Priority > limits.Priority):
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "priority", "", "invalid priority %d: must be from 0 to %d", *c.Priority, limits.Priority)
	case c.GetDeadlineMs() > 0 && c.GetDeadlineMs() <= jc.txn.TimeMS():
		return fieldError(pb.ErrorKind_ERROR_KIND_INVALID, "deadline", "specify a later deadline, or none", "the deadline is in the past")
	}
	return jc.checkTimeLimit(job)
}

// checkTimeLimit rejects a time limit that a running attempt has already reached, because the
// change would unexpectedly stop the job.
func (jc *jobChanger) checkTimeLimit(job *pb.Job) *pb.Fault {
	limit := jc.change.GetTimeLimitMs()
	if limit <= 0 {
		return nil
	}
	running := []string{job.Id}
	if job.Spec.Array != nil {
		running = jc.txn.OpenChildIDs(job.Id, limits.ArraySize)
	}
	for _, id := range running {
		j := jc.txn.Job(id)
		attempt := jc.txn.Attempt(id, j.Epoch)
		if j.State != pb.JobState_JOB_STATE_RUNNING || attempt.GetRunningMs() == 0 {
			continue
		}
		if ran := jc.txn.TimeMS() - attempt.RunningMs; ran >= limit {
			return fieldConflictError("time_limit", "specify a longer time limit, or stop the job: llmos stop "+id, "job %s has already run for %s, so a time limit of %s would stop it immediately", id, formatDuration(ran), formatDuration(limit))
		}
	}
	return nil
}

// buildSpec returns the changed spec of a job, validated like the spec of a new job.
func (jc *jobChanger) buildSpec(job *pb.Job) (*pb.JobSpec, *pb.Fault) {
	spec := jc.applyToSpec(job.Spec)
	if f := checkSchedulingSpec(spec); f != nil {
		return nil, f
	}
	if jc.change.After == nil {
		return spec, nil
	}
	resolved, blocked, f := jc.applier.resolveDependencies(spec, actor{user: jc.user, queue: state.JobQueue(spec)})
	if f != nil {
		return nil, f
	}
	if jc.createsDependencyCycle(resolved, job) {
		return nil, fieldConflictError("after", "remove one of the dependencies in the cycle", "dependency cycle: job %s would depend on itself", job.Id)
	}
	jc.changedSpecs[job.Spec], jc.change, jc.blocked = resolved, withDependencies(jc.change, resolved.After), blocked
	return resolved, nil
}

// pendingJobCount returns the number of pending jobs that moving job would add to the destination
// queue.
func (jc *jobChanger) pendingJobCount(job *pb.Job) (n int) {
	if job.Spec.Array == nil {
		return 1
	}
	for _, id := range jc.txn.OpenChildIDs(job.Id, limits.ArraySize) {
		if jc.txn.Job(id).State == pb.JobState_JOB_STATE_PENDING {
			n++
		}
	}
	return n
}

// createsDependencyCycle reports whether spec depends, directly or transitively, on job or on a
// child of job.
func (jc *jobChanger) createsDependencyCycle(spec *pb.JobSpec, job *pb.Job) bool {
	seen := map[string]bool{}
	left := slices.Clone(spec.After)
	for len(left) > 0 {
		id := left[len(left)-1].Job
		left = left[:len(left)-1]
		on := jc.txn.Job(id)
		if id == job.Id || on.GetParent() == job.Id {
			return true
		}
		if on != nil && !seen[id] && !state.IsJobFinished(on.State) {
			seen[id] = true
			left = append(left, on.Spec.GetAfter()...)
		}
	}
	return false
}

func withDependencies(c *pb.JobChange, after []*pb.Dependency) *pb.JobChange {
	next := proto.CloneOf(c)
	next.After = &pb.Dependencies{After: after}
	return next
}

// applyToSpec returns a copy of spec with the change applied. Specs are shared between jobs and are
// never modified in place.
func (jc *jobChanger) applyToSpec(spec *pb.JobSpec) *pb.JobSpec {
	if next := jc.changedSpecs[spec]; next != nil {
		return next
	}
	next, c := proto.CloneOf(spec), jc.change
	if c.Priority != nil && jc.txn.Supports(stateversion.InnerJobs) {
		subjobs.SetPriority(next, *c.Priority)
	} else if c.Priority != nil {
		next.Priority = *c.Priority
	}
	if c.Queue != nil {
		next.Queue = *c.Queue
	}
	if c.TimeLimitMs != nil {
		next.TimeLimitMs = *c.TimeLimitMs
	}
	if c.DeadlineMs != nil {
		next.DeadlineMs = *c.DeadlineMs
	}
	if c.After != nil {
		next.After = c.After.After
	}
	if c.StartAfterMs != nil {
		next.StartAfterMs = *c.StartAfterMs
	}
	if c.Parallel != nil && next.Array != nil {
		next.Array.Parallel = min(*c.Parallel, next.Array.Count)
	}
	jc.applier.applySlurmChange(next, c.Slurm)
	jc.changedSpecs[spec] = next
	return next
}

// arrayTaskSpec returns the changed spec of an array task. A running array task stays in the queue
// that its resources are charged to.
func (jc *jobChanger) arrayTaskSpec(c *pb.Job) *pb.JobSpec {
	next := jc.applyToSpec(c.Spec)
	if c.State == pb.JobState_JOB_STATE_PENDING || next.Queue == c.Spec.Queue {
		return next
	}
	next = proto.CloneOf(next)
	// The old queue may not allow the new priority.
	next.Queue, next.Priority = c.Spec.Queue, c.Spec.Priority
	return next
}

// putJob stores next, a mutable copy of job with the changed spec, together with the changed hold and
// position. For a pending job, putJob also stores the new dependencies.
func (jc *jobChanger) putJob(job, next *pb.Job, blocked []string) *pb.Fault {
	c := jc.change
	isPending := job.State == pb.JobState_JOB_STATE_PENDING
	if c.Held != nil && (isPending || c.Requeue || !*c.Held || job.State == pb.JobState_JOB_STATE_SCHEDULED) {
		next.Held = *c.Held
	}
	if !next.Held {
		next.HookHold = ""
	}
	if c.StartAfterMs != nil && isPending {
		next.RetryMs = jc.applier.futureTime(*c.StartAfterMs)
	}
	if c.First && isPending {
		next.FirstIndex = jc.txn.Index()
	}
	if c.After != nil && isPending {
		if f := jc.applier.checkNewDependencies(job, next.Spec.After); f != nil {
			return f
		}
		blocked = jc.applier.withSingletonBlocker(next, blocked)
		next.BlockedBy, next.Reason = blocked, jc.applier.pendingReason(blocked)
		if len(blocked) == 0 && len(job.BlockedBy) > 0 {
			next.ReadyMs = jc.txn.TimeMS()
		}
		if f := jc.applier.bindUpstreamInputs(next, jc.outputs); f != nil {
			return f
		}
	}
	if next.Held || len(next.BlockedBy) > 0 || c.GetStartAfterMs() > 0 {
		next.Claim = nil // a job that cannot start must not reserve capacity
	}
	if f := jc.txn.PutJob(next); f != nil {
		return f
	}
	if c.Requeue {
		if f := jc.applier.requeueRunning(next, jc.user); f != nil {
			return f
		}
	}
	return jc.applier.passPriorityToInnerJobs(next, job.Spec.Priority)
}

// describeJobChange returns a human-readable summary of a job change.
func (a *applier) describeJobChange(c *pb.JobChange) string {
	var all []string
	add := func(format string, args ...any) { all = append(all, a.txn.Textf(format, args...)) }
	if c.Priority != nil {
		add("priority %d", *c.Priority)
	}
	if c.Queue != nil {
		add("queue %s", *c.Queue)
	}
	if c.TimeLimitMs != nil {
		add("time limit %s", formatOrNone(*c.TimeLimitMs, formatDuration))
	}
	if c.DeadlineMs != nil {
		add("deadline %s", formatOrNone(*c.DeadlineMs, func(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04 UTC") }))
	}
	if c.After != nil {
		add("dependency count %d", len(c.After.After))
	}
	if c.Held != nil && *c.Held {
		add("held")
	} else if c.Held != nil {
		add("released")
	}
	if c.First {
		add("moved ahead of the owner's other jobs")
	}
	if c.StartAfterMs != nil {
		add("start time %s", formatOrNone(*c.StartAfterMs, formatTime))
	}
	if c.Parallel != nil {
		add("parallel %d", *c.Parallel)
	}
	if c.Requeue {
		add("requeued")
	}
	changesNice := a.changesNice(c.Slurm)
	if changesNice {
		add("nice %d", *c.Slurm.Nice)
	}
	if c.Slurm != nil && (!changesNice || c.Slurm.Name != nil || c.Slurm.Comment != nil) {
		add("name or comment")
	}
	return strings.Join(all, ", ")
}

func formatOrNone(ms int64, words func(int64) string) string {
	if ms == 0 {
		return "none"
	}
	return words(ms)
}

// formatDuration formats milliseconds without trailing zero units: 1h30m instead of 1h30m0s.
func formatDuration(ms int64) string {
	text := (time.Duration(ms) * time.Millisecond).Round(time.Second).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

func fieldConflictError(field, hint, format string, args ...any) *pb.Fault {
	return fieldError(pb.ErrorKind_ERROR_KIND_CONFLICT, field, hint, format, args...)
}

func fieldError(kind pb.ErrorKind, field, hint, format string, args ...any) *pb.Fault {
	f := state.NewFault(kind, hint, format, args...)
	f.Field = field
	return f
}

// DryRun applies a command to the state now at time timeMS, and returns the resulting state and the
// command's result. Nothing is published or persisted.
func DryRun(now *state.State, timeMS int64, c *pb.Command) (*state.State, *pb.Result) {
	txn := state.Begin(now, now.Index()+1, timeMS)
	r := (&applier{txn: txn, access: &accessCache{}, availability: &availabilityCache{}}).applyCommand(c)
	return txn.Commit(), r
}
