package api

import (
	"context"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// This file publishes a checkpoint as an artifact version, so that a job can use it as an input. Nodes
// store both by digest, so no data is copied.

// statCheckpoint describes the checkpoint that req names, and sets the digest and the source in req.
func (s *clusterService) statCheckpoint(ctx context.Context, req *pb.PublishArtifactRequest, queue string) (*pb.Node, *pb.ContentStat, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	c, err := findPublishableCheckpoint(ctx, st, req, queue)
	if err != nil {
		return nil, nil, err
	}
	req.ManifestSha256, req.Source = c.ManifestSha256, fmt.Sprintf("checkpoint %s@%d", c.JobId, c.Step)
	for _, id := range c.NodeIds {
		agent, node, err := s.agentClientByName(st, id)
		if err != nil || node.State != pb.NodeState_NODE_STATE_READY || slices.Contains(c.MemoryNodeIds, id) {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, statTimeout)
		stat, err := agent.StatContent(callCtx, &pb.StatContentRequest{ManifestSha256: c.ManifestSha256})
		cancel()
		if err == nil {
			return node, stat, nil
		}
	}
	return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no reachable node has %s on disk", req.Source).Hint("use another step; to list the checkpoints, run: llmos checkpoints %s", c.JobId)
}

// findPublishableCheckpoint returns the checkpoint that req names, if the caller could resume from it in
// queue. The rules are those of the state machine's resolveResume.
func findPublishableCheckpoint(ctx context.Context, st *state.State, req *pb.PublishArtifactRequest, queue string) (*pb.Checkpoint, error) {
	job := auth.FindReferencedJob(ctx, st, req.CheckpointJob, queue)
	if job == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %.80q", req.CheckpointJob).Hint("to list the jobs, run: llmos ps --all")
	}
	if job.User != callerUserID(ctx) && state.JobQueue(job.Spec) != queue {
		return nil, permissionDenied("cannot use a checkpoint of job %s, which belongs to another user and another queue", job.Id).
			Hint("submit to queue %s, or ask %s to submit the job", state.JobQueue(job.Spec), job.User)
	}
	if err := auth.FromContext(ctx).RequirePermission(access.UseData, state.JobQueue(job.Spec), ""); err != nil {
		return nil, err
	}
	steps := st.SavedSteps(job.Id)
	i := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable && s.Step == req.CheckpointStep })
	switch {
	case i < 0:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no usable checkpoint at step %d", job.Id, req.CheckpointStep).Hint("to list the checkpoints, run: llmos checkpoints %s", job.Id)
	case len(steps[i].RequiredRanks) > 1:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the checkpoint of job %s at step %d has a separate part for each of %d ranks, so it cannot be an input", job.Id, req.CheckpointStep, len(steps[i].RequiredRanks)).
			Hint("use resume: %s@%d with the same number of tasks, or save a merged model as an output", job.Id, req.CheckpointStep)
	}
	return steps[i].Ranks[0], nil
}
