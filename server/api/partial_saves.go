package api

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file collects the files of a partial step from the step's copies. A download needs them when
// the task's own node is down, was removed, or has deleted the task's directory.

// addPartialSaves adds the files that a task has saved, and that no usable step includes. It reports
// whether it has added any.
func (c *fileCollector) addPartialSaves(ctx context.Context, task *pb.Task) (isAdded bool) {
	attempt := compat.AttemptNumber(c.job, task.Epoch)
	parts := c.partialParts(task)
	if len(parts) == 0 && task.PartialSave {
		c.omitf("the files of the partial save of attempt %d are missing, because no node has them", attempt)
	}
	for _, part := range parts {
		if err := c.addPart(ctx, part); err != nil {
			c.omitf("the files of a partial save of attempt %d are missing: %s", attempt, fault.From(err).Fault.Message)
			continue
		}
		isAdded = true
	}
	return isAdded
}

// partialParts returns a task's checkpoints that no usable step includes, oldest first. A tree is the
// whole directory, so it replaces the task's earlier trees.
func (c *fileCollector) partialParts(task *pb.Task) []*pb.Checkpoint {
	parts := state.PartialParts(c.live.SavedSteps(c.job.Id), task.Epoch)
	parts = slices.DeleteFunc(parts, func(part *pb.Checkpoint) bool { return part.Rank != task.Rank })
	if len(parts) > 0 && parts[0].Tree != nil {
		newest := slices.MaxFunc(parts, func(a, b *pb.Checkpoint) int { return cmp.Compare(a.Revision, b.Revision) })
		return []*pb.Checkpoint{newest}
	}
	slices.Reverse(parts)
	return parts
}

// addPart adds the files of a checkpoint from the first node that can read its copy.
func (c *fileCollector) addPart(ctx context.Context, part *pb.Checkpoint) error {
	req := &pb.StoreSavedFilesRequest{ManifestSha256: part.ManifestSha256, CheckpointPath: c.job.Spec.Checkpoint.GetPath(), Tree: part.Tree != nil}
	failure := errors.New("no ready node has a copy")
	for _, id := range part.NodeIds {
		if c.live.Node(id).GetState() != pb.NodeState_NODE_STATE_READY {
			continue
		}
		agent, _, err := c.agentClientByName(c.live, id)
		if err != nil {
			failure = err
			continue
		}
		files, err := agent.StoreSavedFiles(ctx, req)
		if err != nil {
			failure = fault.Crossed(err, false)
			continue
		}
		return c.publishFromNode(ctx, id, files)
	}
	return failure
}

// wroteOnlySaves reports whether a task is known to have no written files besides its saves. A task
// succeeds only after it has stored such files, and no limit deletes a recent version.
func (c *fileCollector) wroteOnlySaves(task *pb.Task) bool {
	isRecent := c.b.Now().Sub(time.UnixMilli(task.EndedMs)) < taskconventions.WrittenFilesRetention
	wouldBeStored := isRecent || c.job.WrittenRanks <= c.rank
	hasSucceeded := task.State == pb.TaskState_TASK_STATE_SUCCEEDED
	return hasSucceeded && wouldBeStored && !c.hasUnstoredFiles(task) && c.storedVersion(task.Epoch) == nil
}
