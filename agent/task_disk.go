package agent

import (
	"context"
	"time"

	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file frees the disk space that a task has requested. The node offers the space of ended tasks' files to the
// scheduler, and deletes those files only when a task needs the space.

// Limits on the wait for the files of a task that has just ended.
const (
	retirementPollInterval = 100 * time.Millisecond
	maxRetirementPolls     = 300
)

// newDiskClaim returns a function that frees the space for a starting task, and the unused space of the node's other
// tasks. It returns nil if the task requests no disk space.
func (sup *supervisor) newDiskClaim(a *pb.Assignment) func(context.Context) error {
	if a.GetRole().GetResources().GetDiskBytes() == 0 {
		return nil
	}
	var requested int64
	for _, t := range sup.tasks {
		if t.phase != reconcile.Ended {
			requested += t.assignment.GetRole().GetResources().GetDiskBytes()
		}
	}
	return func(ctx context.Context) error {
		for range maxRetirementPolls {
			isRetiring := sup.retiring.Load() > 0
			needed := max(requested-sup.diskQuotaUsed.Load(), a.GetRole().GetResources().GetDiskBytes())
			if sup.endedTasks.MakeRoom(needed) || !isRetiring {
				break
			}
			if err := ctxtime.Sleep(ctx, retirementPollInterval); err != nil {
				return err
			}
		}
		return nil // the task may need less than it has requested
	}
}

func (s *taskStart) claimDisk(ctx context.Context) error {
	if s.diskClaim == nil {
		return nil
	}
	return s.diskClaim(ctx)
}
