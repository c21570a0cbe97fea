package fsm

import (
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// signalExitBase is added to a signal number to form an exit code, following the shell convention.
const signalExitBase = 128

// endCause describes why an attempt or a job ends. Code branches on the typed reason, never on the
// text. The text and the flags of a record are released fields, which are derived from an endCause.
type endCause struct {
	reason *pb.EndReason // nil if a job succeeded, or if the cause predates stateversion.EndReasons
	text   string

	// The remaining fields apply only to attempts.
	task     *pb.Task // task that caused the end; nil if no task did
	exitCode int32
	nodeLost bool         // the whole node was lost, which overrides earlier failures of peer ranks
	eviction *pb.Eviction // set only if the attempt is evicted
}

func newEndCause(kind pb.EndKind, text string) endCause {
	return endCause{reason: &pb.EndReason{Kind: kind}, text: text}
}

// withTask returns c with task as the cause.
func (c endCause) withTask(task *pb.Task) endCause {
	c.task = task
	c.reason = &pb.EndReason{Kind: c.reason.GetKind(), Rank: task.Rank, NodeId: task.NodeId}
	return c
}

func (c endCause) is(kind pb.EndKind) bool { return c.reason.GetKind() == kind }

// attemptEndCause returns the cause that an ending attempt has stored.
func attemptEndCause(attempt *pb.Attempt) endCause {
	return endCause{reason: attempt.EndReason, text: attempt.Cause}
}

// stopCause returns the cause that a job with a stop request has stored.
func stopCause(job *pb.Job) endCause {
	switch {
	case job.EndReason != nil:
		return endCause{reason: job.EndReason, text: job.Reason}
	case job.ExitCode != 0:
		return newEndCause(pb.EndKind_END_KIND_TIME_LIMIT, job.Reason)
	}
	return newEndCause(pb.EndKind_END_KIND_STOPPED, job.Reason)
}

// storedEndReason returns the value for a record's EndReason field at the cluster's state version.
func (a *applier) storedEndReason(c endCause) *pb.EndReason {
	if !a.txn.Supports(stateversion.EndReasons) {
		return nil
	}
	return c.reason
}

// setAttemptEndCause stores why an attempt ends. attempt must be a mutable copy.
func (a *applier) setAttemptEndCause(attempt *pb.Attempt, c endCause) {
	attempt.EndReason = a.storedEndReason(c)
	attempt.Cause = truncateText(c.text)
	attempt.CauseTask = c.task.GetId()
	attempt.ExitCode = c.exitCode
	attempt.Lost = c.is(pb.EndKind_END_KIND_NODE_FAILED)
	attempt.Blameless = c.is(pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED)
	if c.eviction != nil {
		attempt.Preempted = true
		attempt.Eviction = c.eviction.Kind
		attempt.EvictedFor = c.eviction.ForJob
	}
}

// reportedEndKind returns why a task did not succeed. task has the terminal state from the report.
func (a *applier) reportedEndKind(task *pb.Task, report *pb.TaskReport) pb.EndKind {
	switch {
	case task.State != pb.TaskState_TASK_STATE_FAILED:
		return pb.EndKind_END_KIND_NODE_FAILED
	case report.Blameless && a.txn.Supports(stateversion.RetryBackoff):
		return pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED
	case compat.IsTaskFailure(report.EndKind) && a.txn.Supports(stateversion.EndReasons):
		return report.EndKind
	}
	// A released agent, or an agent in a cluster at a released state version, reports only text.
	switch {
	case task.Reason == taskconventions.ExitReason(int(task.ExitCode)), task.Signal != 0 && taskconventions.IsSignalReason(task.Reason):
		return pb.EndKind_END_KIND_PROGRAM_FAILED
	case task.StartedMs == 0:
		return pb.EndKind_END_KIND_START_FAILED
	}
	return pb.EndKind_END_KIND_TASK_FAILED
}

// taskEndCause returns the cause for an attempt that ends because task did not succeed.
func (a *applier) taskEndCause(task *pb.Task, kind pb.EndKind) endCause {
	c := newEndCause(kind, "").withTask(task)
	switch {
	case task.State == pb.TaskState_TASK_STATE_LOST:
		c.text = a.txn.Textf("rank %d was lost: its node no longer has the task", task.Rank)
		// A host can reboot before the leader declares it lost, but after other ranks have failed.
		c.nodeLost = a.txn.Supports(stateversion.Departure)
	case task.State == pb.TaskState_TASK_STATE_STOPPED:
		c.text = a.txn.Textf("rank %d was stopped by its node", task.Rank)
	case task.Signal != 0:
		c.exitCode = signalExitBase + task.Signal
		c.text = a.txn.Textf("rank %d was killed by signal %d", task.Rank, task.Signal)
	case task.ExitCode != 0:
		c.exitCode = task.ExitCode
		c.text = a.txn.Textf("rank %d exited with code %d", task.Rank, task.ExitCode)
	default:
		c.exitCode = 1
		c.text = a.txn.Textf("rank %d could not start", task.Rank)
	}
	switch {
	case task.Reason == "":
	case kind == pb.EndKind_END_KIND_INFRASTRUCTURE_FAILED: // the exit code is not meaningful
		c.text = a.txn.Textf("rank %d: %s", task.Rank, task.Reason)
	case !reasonRepeatsCause(a.txn, task, c):
		c.text += " (" + task.Reason + ")"
	}
	return c
}

// reasonRepeatsCause reports whether a task's reason only restates the exit code or the signal.
func reasonRepeatsCause(txn *state.Txn, task *pb.Task, c endCause) bool {
	if txn.UsesReleasedWording() { // replays the logs of state versions 5 and 6
		return strings.HasSuffix(c.text, ": "+task.Reason)
	}
	return c.is(pb.EndKind_END_KIND_PROGRAM_FAILED)
}
