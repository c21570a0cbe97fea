package agent

import (
	"context"
	"time"

	"llmos/agent/exec"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// This file makes a role's first task wait for the other tasks, whose files belong to its outputs. Any other
// task waits for the tasks on its node that write to the same directory.

// mergeNoticeDelay is how long the task waits before users see the reason.
const mergeNoticeDelay = 10 * time.Second

const mergeNotice = "the task has succeeded, and its outputs are waiting for the other tasks"

// updateOutputMerges passes the leader's decisions to the tasks that wait for parts. The leader removes the
// merge from an assignment if a task of the role has not succeeded.
func (sup *supervisor) updateOutputMerges() {
	for id, t := range sup.tasks {
		merge := sup.desired[id].GetOutputMerge()
		if t.assignment.GetOutputMerge() == nil || !sup.hasFullDesiredState || merge != nil && !merge.Ready {
			continue
		}
		select {
		case t.resultWait.merge <- merge:
		default: // the task has a decision
		}
	}
}

// mayShareParts reports whether other tasks on the node can write to the directories of a task's parts.
func mayShareParts(a *pb.Assignment) bool {
	return len(a.GetOutputParts()) > 0 && a.GetRole().GetWorkdir() != ""
}

// releaseSharedParts lets each ended task store its parts once the files in its working directory are complete.
func (sup *supervisor) releaseSharedParts() {
	for _, t := range sup.tasks {
		if !t.saving || !mayShareParts(t.assignment) || !sup.hasFullDesiredState || sup.hasOtherWriter(t.assignment.GetTask()) {
			continue
		}
		select {
		case t.resultWait.writersEnded <- struct{}{}:
		default: // the task is released
		}
	}
}

// hasOtherWriter reports whether a program of the task's role and attempt has yet to end on this node. It returns
// false on the node of the role's first task, because only that task reads the directory.
func (sup *supervisor) hasOtherWriter(own *pb.Task) (found bool) {
	for id, a := range sup.desired {
		other := a.GetTask()
		if other.GetJobId() != own.JobId || other.GetEpoch() != own.Epoch || other.GetRole() != own.Role {
			continue
		}
		if other.Index == 0 {
			return false
		}
		t := sup.tasks[id]
		hasEnded := t != nil && (t.saving || t.phase == reconcile.Ended)
		found = found || !hasEnded
	}
	return found
}

// waitForOtherWriters waits for releaseSharedParts, so that a part has no half-written file of another task.
func (e *taskExit) waitForOtherWriters(ctx context.Context) (ok bool) {
	if !mayShareParts(e.assignment) {
		return true
	}
	defer e.reportIfSlow(e.taskID(), mergeNoticeDelay, mergeNotice)()
	select {
	case <-ctx.Done():
		return false
	case <-e.wait.writersEnded:
		return true
	}
}

// waitForOutputParts returns the parts of the other tasks. If ok is false, the task has no outputs to store.
func (e *taskExit) waitForOutputParts(ctx context.Context) (parts []*pb.OutputPart, ok bool) {
	merge := e.assignment.GetOutputMerge()
	if merge == nil || merge.Ready {
		return merge.GetParts(), true
	}
	defer e.reportIfSlow(e.taskID(), mergeNoticeDelay, mergeNotice)()
	select {
	case <-ctx.Done():
		return nil, false
	case merge = <-e.wait.merge:
	}
	if merge == nil {
		e.exit.State = exec.Stopped
		e.exit.Reason = "the program succeeded, but its outputs were not stored, because another task did not succeed"
	}
	return merge.GetParts(), merge != nil
}

// recordInitialOutputs notes the files that llmos has put into the task's merged outputs.
func (s *taskStart) recordInitialOutputs(ctx context.Context) error {
	return s.results.RecordInitialFiles(ctx, s.assignment)
}
