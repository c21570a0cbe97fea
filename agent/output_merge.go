package agent

import (
	"context"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// This file makes a role's first task wait for the other tasks, whose files belong to its outputs.

// mergeNoticeDelay is how long the task waits before users see the reason.
const mergeNoticeDelay = 10 * time.Second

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

// waitForOutputParts returns the parts of the other tasks. If ok is false, the task has no outputs to store.
func (e *taskExit) waitForOutputParts(ctx context.Context) (parts []*pb.OutputPart, ok bool) {
	merge := e.assignment.GetOutputMerge()
	if merge == nil || merge.Ready {
		return merge.GetParts(), true
	}
	defer e.reportIfSlow(e.taskID(), mergeNoticeDelay, "the task has succeeded, and its outputs are waiting for the other tasks")()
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
