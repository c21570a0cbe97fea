package fsm

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// resolveDependencies returns a copy of spec with dependency names replaced by job IDs, and the IDs
// of the unfinished dependencies. A condition that can no longer be met is rejected. A dependency
// must already exist, so a new job cannot create a cycle.
func (a *applier) resolveDependencies(spec *pb.JobSpec, by actor) (*pb.JobSpec, []string, *pb.Fault) {
	if len(spec.After) == 0 {
		return spec, nil, nil
	}
	spec = proto.CloneOf(spec)
	var blocked []string
	for i, d := range spec.After {
		field := fmt.Sprintf("after[%d].job", i)
		job := a.findReferencedJob(d.Job, by)
		if job == nil {
			return nil, nil, withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "submit that job first; to list the jobs, run: llmos ps --all",
				"there is no job %q to wait for", truncateText(d.Job)), field)
		}
		if slices.ContainsFunc(spec.After[:i], func(o *pb.Dependency) bool { return o.Job == job.Id }) {
			return nil, nil, withHint(invalidFieldError(field, "job %s is listed twice as a dependency", job.Id), "list each dependency only once")
		}
		d.Job = job.Id
		switch {
		case job.GetSpec().GetCron() != nil:
			return nil, nil, withField(conflictError("depend on one of its runs instead", "cannot depend on %s because it is a cron job, which never finishes", job.Id), field)
		case state.IsService(job) && !state.IsJobFinished(job.State):
			return nil, nil, withField(conflictError("remove the dependency", "cannot depend on %s because it is a service, which never finishes", job.Id), field)
		case a.waitsForStart(d) && job.Spec.Array != nil && !a.txn.Supports(stateversion.ArrayStart):
			return nil, nil, withField(conflictError("depend on one of its elements instead", "cannot wait for the start of %s because it is a job array", job.Id), field)
		case a.waitsForStart(d) && hasStarted(job):
		case a.isPerIndexDependency(d):
			if f := a.checkPerIndexDependency(spec, d, job, field); f != nil {
				return nil, nil, f
			}
		case !state.IsJobFinished(job.State):
			blocked = append(blocked, job.Id)
		case a.isDependencySatisfiedFor(spec, d.Kind, job):
		case spec.Slurm != nil && a.hasJobControl():
			// Scripts submit a whole pipeline without checking each stage. The job is cancelled.
			blocked = append(blocked, job.Id)
		default:
			return nil, nil, withField(conflictError(fmt.Sprintf("run %s again, or use a different dependency condition", state.JobName(job.Spec)),
				"the dependency can never be met because job %s %s", job.Id, finalStateText[job.State]), field)
		}
	}
	return spec, blocked, nil
}

// isDependencySatisfied reports whether the finished job on meets a dependency condition.
func (a *applier) isDependencySatisfied(kind pb.DependencyKind, on *pb.Job) bool {
	switch kind {
	case pb.DependencyKind_DEPENDENCY_KIND_ANY:
		return true
	case pb.DependencyKind_DEPENDENCY_KIND_FAILED:
		return a.countsAsFailed(on)
	}
	return on.GetState() == pb.JobState_JOB_STATE_SUCCEEDED
}

// isDependencySatisfiedFor is isDependencySatisfied for a job with the given spec. For a Slurm job,
// every job that did not succeed counts as failed, as with afternotok.
func (a *applier) isDependencySatisfiedFor(spec *pb.JobSpec, kind pb.DependencyKind, on *pb.Job) bool {
	if kind == pb.DependencyKind_DEPENDENCY_KIND_FAILED && spec.Slurm != nil && a.hasJobControl() {
		return on.GetState() != pb.JobState_JOB_STATE_SUCCEEDED
	}
	return a.isDependencySatisfied(kind, on)
}

// countsAsFailed reports whether a finished job failed, or was cancelled because a job before it
// failed. A job that a user stopped does not count as failed.
func (a *applier) countsAsFailed(job *pb.Job) bool {
	if job.GetState() == pb.JobState_JOB_STATE_CANCELLED {
		return !job.Skipped && (!job.StopRequested || !a.txn.Supports(stateversion.StopIsNotFailure))
	}
	return job.GetState() == pb.JobState_JOB_STATE_FAILED
}

// pendingReason returns the pending reason of a job that is blocked by the given job IDs.
func (a *applier) pendingReason(blocked []string) string {
	switch len(blocked) {
	case 0:
		return a.txn.Text("waiting to be scheduled")
	case 1:
		return a.txn.Textf("waiting for job %s to finish", blocked[0])
	}
	return a.txn.Textf("waiting for jobs %s to finish", truncatedList(blocked))
}

// handleDependencyEnd updates a blocked job after one of its dependencies has finished. The job is
// cancelled if the dependency's condition was not met.
func (a *applier) handleDependencyEnd(ended, blockedID string, outputs outputIndex) *pb.Fault {
	next := state.CopyJob(a.txn.Job(blockedID))
	on := a.txn.Job(ended)
	final := on.GetState()
	met, isListed := false, false
	for _, d := range next.Spec.GetAfter() {
		if state.DependencyMatches(next, d, ended) {
			met, isListed = met || a.isDependencySatisfiedFor(next.Spec, d.Kind, on), true
		}
	}
	if isSingletonBlocker := !isListed && next.Spec.GetSingleton() && a.hasJobControl(); !met && !isSingletonBlocker {
		next.Skipped = a.txn.Supports(stateversion.Pipelines) && !a.countsAsFailed(on)
		text := a.txn.Textf("dependency not met: job %s %s", ended, a.txn.Text(finalStateText[final]))
		return a.finishJob(next, pb.JobState_JOB_STATE_CANCELLED, 0, newEndCause(pb.EndKind_END_KIND_DEPENDENCY_UNMET, text))
	}
	return a.removeBlocker(next, ended, a.txn.Text(finalStateText[final]), outputs)
}

// removeBlocker updates a job that no longer waits for the job blocker. what describes the blocker's
// change, for an event. next must be a mutable copy.
func (a *applier) removeBlocker(next *pb.Job, blocker, what string, outputs outputIndex) *pb.Fault {
	next.BlockedBy = a.withSingletonBlocker(next, slices.DeleteFunc(slices.Clone(next.BlockedBy), func(id string) bool { return id == blocker }))
	if f := a.bindUpstreamInputs(next, outputs); f != nil {
		return a.finishJob(next, pb.JobState_JOB_STATE_FAILED, missingInputExitCode, newEndCause(pb.EndKind_END_KIND_DEPENDENCY_UNMET, f.Message))
	}
	if len(next.BlockedBy) > 0 {
		next.Reason = a.pendingReason(next.BlockedBy)
		return a.txn.PutJob(next)
	}
	next.BlockedBy, next.Reason, next.ReadyMs = nil, a.pendingReason(nil), a.txn.TimeMS()
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	a.addEvent("job.unblocked", next.Id, "", "", "job %s %s; %s", blocker, what, next.Reason)
	return nil
}

var finalStateText = map[pb.JobState]string{
	pb.JobState_JOB_STATE_UNSPECIFIED: "no longer exists",
	pb.JobState_JOB_STATE_SUCCEEDED:   "succeeded",
	pb.JobState_JOB_STATE_FAILED:      "failed",
	pb.JobState_JOB_STATE_CANCELLED:   "was cancelled",
}

// maxPropagationsPerEntry is the maximum number of dependent and child jobs that propagatePending
// updates per log entry. Later entries handle the rest; see State.HasPendingPropagation.
const maxPropagationsPerEntry = 1000

// propagatePending propagates job completions to dependent jobs, and stop requests from parents to
// child jobs. An update can fail only because of a bug; the update is then rolled back and left for
// the next log entry.
func (a *applier) propagatePending() {
	for left := maxPropagationsPerEntry; left > 0; {
		id, ended, ok := a.txn.NextPendingPropagation()
		if !ok {
			return
		}
		ids := a.txn.OpenChildIDs(id, left)
		if ended {
			ids = a.txn.Dependents(id, left)
		}
		left -= max(len(ids), 1)
		before := a.txn.Savepoint()
		f := a.propagateToJobs(id, ended, ids)
		if f == nil {
			f = a.writeCharges()
		}
		if f != nil {
			a.charges = pendingCharges{}
			a.txn.Rollback(before)
			return
		}
	}
}

func (a *applier) propagateToJobs(id string, ended bool, ids []string) *pb.Fault {
	parent, outputs := a.txn.Job(id), outputIndex{}
	for _, other := range ids {
		if a.hasFinishedMeanwhile(other) {
			continue
		}
		var f *pb.Fault
		if ended {
			f = a.handleDependencyEnd(id, other, outputs)
		} else {
			f = a.requestStop(a.txn.Job(other), stopCause(parent))
		}
		if f != nil {
			return f
		}
	}
	return nil
}
