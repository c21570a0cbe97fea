package fsm

import (
	"cmp"
	"slices"
	"strconv"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file implements the controls of stateversion.JobControl: job numbers, holds and start times at
// submission, singleton jobs, dependencies on a job's start, and requeue.

// requeueDelayMS limits the rate at which a job can requeue itself.
const requeueDelayMS = 1000

func (a *applier) hasJobControl() bool { return a.txn.Supports(stateversion.JobControl) }

// nextJobNumbers returns the first of count new job numbers, or 0 if jobs have no numbers yet.
func (a *applier) nextJobNumbers(count int) uint64 {
	if !a.hasJobControl() {
		return 0
	}
	return a.txn.AllocateJobNumbers(count)
}

// applyStartControls sets the hold and the earliest start of a new job from its spec.
func (a *applier) applyStartControls(job *pb.Job) {
	if !a.hasJobControl() {
		return
	}
	job.Held = job.Spec.Hold
	if job.State == pb.JobState_JOB_STATE_PENDING {
		job.RetryMs = a.futureTime(job.Spec.StartAfterMs)
	}
}

// futureTime returns a Unix time if it is in the future, and otherwise 0.
func (a *applier) futureTime(ms int64) int64 {
	if ms <= a.txn.TimeMS() {
		return 0
	}
	return min(ms, maxTimeMS)
}

// withSingletonBlocker returns blocked if it is not empty. Otherwise it returns the newest earlier
// job that a singleton job must wait for, if there is one. The job waits for one job at a time, so a
// chain of any length stays in order when a job in its middle is cancelled.
func (a *applier) withSingletonBlocker(job *pb.Job, blocked []string) []string {
	if len(blocked) > 0 || !job.Spec.Singleton || !a.hasJobControl() {
		return blocked
	}
	self := cmp.Or(a.txn.Job(job.Parent), job)
	for other := range a.txn.JobsNamed(state.JobName(job.Spec)) {
		isEarlier := cmp.Or(cmp.Compare(other.SubmitIndex, self.SubmitIndex), cmp.Compare(other.SubmitOrdinal, self.SubmitOrdinal)) < 0
		if isEarlier && other.User == job.User && !state.IsJobFinished(other.State) && other.Spec.Cron == nil && !state.IsService(other) &&
			state.IsSameSingleton(other.Spec, job.Spec) {
			return []string{other.Id}
		}
	}
	return nil
}

// Keys of SlurmSpec.options that a JobChange can set.
const (
	slurmNameOption    = state.SlurmNameOption
	slurmCommentOption = "comment"
	slurmNiceOption    = "nice"
)

func (a *applier) waitsForStart(d *pb.Dependency) bool { return d.Started && a.hasJobControl() }

// hasStarted reports whether a dependency on the start of job is met. For an array, every element
// must have started or finished.
func hasStarted(job *pb.Job) bool {
	if job.Spec.Array != nil {
		return job.CopiesStarted == job.Copies
	}
	return job.StartedMs != 0
}

// countStartedElement records that an array element has started, or has finished without starting.
// The last element releases the jobs that wait for the start of the array.
func (a *applier) countStartedElement(element *pb.Job) *pb.Fault {
	array := a.txn.Job(element.Parent)
	if array.GetSpec().GetArray() == nil || !a.txn.Supports(stateversion.ArrayStart) {
		return nil
	}
	next := state.CopyJob(array)
	next.CopiesStarted++
	if f := a.txn.PutJob(next); f != nil || !hasStarted(next) {
		return f
	}
	return a.releaseStartDependents(next)
}

// hasFinishedMeanwhile reports whether a job in a list of jobs to update has finished. The update of
// an earlier array element can release that job, which then fails if an input is missing.
func (a *applier) hasFinishedMeanwhile(id string) bool {
	return a.txn.Supports(stateversion.ArrayStart) && state.IsJobFinished(a.txn.Job(id).GetState())
}

// releaseStartDependents unblocks the jobs that wait for the start of a job.
func (a *applier) releaseStartDependents(job *pb.Job) *pb.Fault {
	if !a.hasJobControl() {
		return nil
	}
	for _, id := range a.txn.Dependents(job.Id, -1) {
		if a.hasFinishedMeanwhile(id) {
			continue
		}
		dependent := a.txn.Job(id)
		if !slices.ContainsFunc(dependent.Spec.After, func(d *pb.Dependency) bool { return d.Started && d.Job == job.Id }) {
			continue
		}
		if f := a.removeBlocker(state.CopyJob(dependent), job.Id, "started", outputIndex{}); f != nil {
			return f
		}
	}
	return nil
}

// refusesRestart reports whether a job fails instead of starting again after an attempt that ended
// through no fault of the job. An attempt whose tasks never ran can always be repeated.
func (a *applier) refusesRestart(job *pb.Job, attempt *pb.Attempt) bool {
	return job.Spec.NoRequeue && a.hasJobControl() && job.StartedMs != 0 && (attempt.Preempted || attempt.Lost || attempt.Blameless)
}

// overridesSuccess reports whether a request to end an attempt counts although all tasks succeeded.
// Scripts requeue or cancel their own job and then exit.
func (a *applier) overridesSuccess(job *pb.Job, attempt *pb.Attempt) bool {
	if job.EndReason.GetKind() == pb.EndKind_END_KIND_GPUS_IDLE { // a notebook server exits with 0 on SIGTERM
		return true
	}
	return attempt.Eviction == pb.EvictionKind_EVICTION_KIND_REQUEUE || job.StopRequested && job.Spec.Slurm != nil && a.hasJobControl()
}

// requeueRunning ends the live attempt of a job, if it has one, so that the job starts again.
func (a *applier) requeueRunning(job *pb.Job, user string) *pb.Fault {
	attempt := a.txn.Attempt(job.Id, job.Epoch)
	if attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE {
		return nil
	}
	return a.endEvictedAttempt(attempt, "requeued"+a.txn.ByUserSuffix(user), &pb.Eviction{Kind: pb.EvictionKind_EVICTION_KIND_REQUEUE})
}

// applySlurmChange sets the changed options in spec, which must be a mutable copy.
func (a *applier) applySlurmChange(spec *pb.JobSpec, c *pb.SlurmChange) {
	if c == nil || spec.Slurm == nil {
		return
	}
	if spec.Slurm.Options == nil {
		spec.Slurm.Options = map[string]string{}
	}
	if c.Name != nil {
		spec.Slurm.Options[slurmNameOption] = truncateText(*c.Name)
	}
	if c.Comment != nil {
		spec.Slurm.Options[slurmCommentOption] = truncateText(*c.Comment)
	}
	if a.changesNice(c) {
		spec.Slurm.Options[slurmNiceOption] = strconv.Itoa(int(*c.Nice))
	}
}

func (a *applier) changesNice(c *pb.SlurmChange) bool {
	return c != nil && c.Nice != nil && a.txn.Supports(stateversion.NiceChanges)
}

// recordSlurmSteps stores the step records of a job. A job that is stopping accepts them too.
func (a *applier) recordSlurmSteps(job *pb.Job, steps []*pb.SlurmStep) *pb.Fault {
	if job.Spec.Slurm == nil || state.IsParentJob(job) || state.IsJobFinished(job.State) {
		return fieldConflictError("slurm.steps", "", "job %s is not an unfinished Slurm job", job.Id)
	}
	isTooLong := func(s *pb.SlurmStep) bool { return len(s.GetName())+len(s.GetNodes()) > limits.SlurmStepTextBytes }
	if len(steps) > limits.SlurmSteps || slices.ContainsFunc(steps, isTooLong) {
		return invalidFieldError("slurm.steps", "a job can record at most %d steps, each with %d bytes of text", limits.SlurmSteps, limits.SlurmStepTextBytes)
	}
	next := state.CopyJob(job)
	next.SlurmSteps = steps
	return a.txn.PutJob(next)
}

// recordSlurmStepError stores why a step of a job failed.
func (a *applier) recordSlurmStepError(job *pb.Job, text string) *pb.Fault {
	if job.Spec.Slurm == nil || state.IsParentJob(job) || state.IsJobFinished(job.State) {
		return fieldConflictError("slurm.step_error", "", "job %s is not an unfinished Slurm job", job.Id)
	}
	next := state.CopyJob(job)
	next.SlurmStepError = truncateText(text)
	return a.txn.PutJob(next)
}
