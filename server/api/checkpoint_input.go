package api

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport/clienttransfer"
)

// This file publishes a checkpoint as an artifact version, so that a job can use it as an input. Nodes
// store both by digest, so only the shards of other ranks are copied.

// statCheckpoint describes the checkpoint that req names, and sets the digest and the source in req.
func (s *clusterService) statCheckpoint(ctx context.Context, req *pb.PublishArtifactRequest, queue string) (*pb.Node, *pb.ContentStat, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, nil, err
	}
	step, err := findPublishableCheckpoint(ctx, st, req, queue)
	if err != nil {
		return nil, nil, err
	}
	c := step.Main()
	req.ManifestSha256, req.Source = c.ManifestSha256, fmt.Sprintf("checkpoint %s@%d", c.JobId, c.Step)
	stat := func(agent pb.AgentServiceClient) (*pb.ContentStat, error) {
		ctx, cancel := context.WithTimeout(ctx, statTimeout)
		defer cancel()
		return agent.StatContent(ctx, &pb.StatContentRequest{ManifestSha256: c.ManifestSha256})
	}
	if step.Leader != nil {
		stat, err = s.prepareTreeEntry(ctx, st, step, req)
	} else if len(step.RequiredRanks) > 1 {
		err = errSeparateEntries
	}
	if errors.Is(err, errSeparateEntries) {
		err = fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the checkpoint of job %s at step %d has a separate part for each of %d ranks, so it cannot be an input", c.JobId, c.Step, len(step.RequiredRanks)).
			Hint("use resume: %s@%d with the same number of tasks, or save a merged model as an output", c.JobId, c.Step)
	}
	if err != nil {
		return nil, nil, err
	}
	for _, id := range c.NodeIds {
		agent, node, err := s.agentClientByName(st, id)
		if err != nil || node.State != pb.NodeState_NODE_STATE_READY || slices.Contains(c.MemoryNodeIds, id) {
			continue
		}
		if found, err := stat(agent); err == nil {
			return node, found, nil
		}
	}
	return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "no reachable node has %s on disk", req.Source).Hint("use another step; to list the checkpoints, run: llmos checkpoints %s", c.JobId)
}

// prepareTreeEntry sets the digest of a tree's primary entry in req. The result creates that content on
// a node with the leading rank's part. The node links the files that it has, and receives the others.
func (s *clusterService) prepareTreeEntry(ctx context.Context, st *state.State, step *state.SavedStep, req *pb.PublishArtifactRequest) (func(pb.AgentServiceClient) (*pb.ContentStat, error), error) {
	var parts []*readableContent
	for _, c := range step.Ranks {
		parts = append(parts, readableCheckpoint(c))
	}
	files, err := s.composeEntry(ctx, st, parts, slices.Index(step.Ranks, step.Leader))
	if err != nil {
		return nil, err
	}
	digest := files.Manifest().Digest()
	req.ManifestSha256 = digest[:]
	return func(agent pb.AgentServiceClient) (*pb.ContentStat, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stream, err := agent.SendContent(ctx)
		if err != nil {
			return nil, err
		}
		start := &pb.SendContentStart{Uploader: &pb.ContentUploader{Id: uploaderID(ctx), Readable: [][]byte{digest[:]}}}
		return clienttransfer.Upload(ctx, stream, start, files, nil, nil)
	}, nil
}

// findPublishableCheckpoint returns the checkpoint that req names, if the caller could resume from it in
// queue. The rules are those of the state machine's resolveResume.
func findPublishableCheckpoint(ctx context.Context, st *state.State, req *pb.PublishArtifactRequest, queue string) (*state.SavedStep, error) {
	if err := auth.CheckJobReference(ctx, st, req.CheckpointJob, queue); err != nil {
		return nil, err
	}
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
	if i < 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has no usable checkpoint at step %d", job.Id, req.CheckpointStep).Hint("to list the checkpoints, run: llmos checkpoints %s", job.Id)
	}
	return &steps[i], nil
}
