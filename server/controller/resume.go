package controller

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file selects the content from which a task resumes.

// resumeContent returns the checkpoint that a task resumes from, or nil if the task starts from
// scratch. others holds the further parts of a tree.
func (c *Controller) resumeContent(t *pb.Task, j *pb.Job, a *pb.Attempt) (main *pb.Holding, others []*pb.Holding) {
	var step *state.SavedStep
	holding := func(part *pb.Checkpoint) *pb.Holding { return c.resumeHolding(part, t.NodeId) }
	switch at, stored := a.GetResume(), j.GetStore().GetResume(); {
	case stored != nil && t.Epoch == j.Epoch:
		step = state.StoredStep(t.JobId, stored)
		holding = func(part *pb.Checkpoint) *pb.Holding { return storedHolding(stored, withoutMembers(part)) }
	case at == nil:
		return nil, nil
	default:
		if step = c.st.SavedStep(t.JobId, at); step == nil || step.Leader != nil && !step.Usable {
			// Without a digest, the agent fails the resume, and the next attempt uses another step.
			return &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: t.JobId, Epoch: at.Epoch, Step: at.Step, Rank: t.Rank}}, nil
		}
	}
	for _, part := range step.OtherPartsForRank(j.GetSpec().GetCheckpoint(), t.Rank, a.GetWorldSize()) {
		others = append(others, holding(withoutKeptSteps(part)))
	}
	return holding(step.CheckpointForRank(t.Rank)), others
}

func (c *Controller) resumeHolding(part *pb.Checkpoint, node string) *pb.Holding {
	return &pb.Holding{Checkpoint: withoutMembers(part), Held: slices.Contains(part.NodeIds, node), Sources: c.checkpointSources(part, node)}
}

// resumePartIndex finds the parts from which the live attempts resume. Each node of a gang requests a
// route for each part, so a lookup must not list the job's checkpoints.
type resumePartIndex struct {
	computedFrom *state.State
	byAttempt    map[resumingAttempt]map[string]*pb.Checkpoint // then by digest
}

type resumingAttempt struct {
	jobID string
	epoch uint64
}

// findResumePart returns the part with the given digest of the step that a task resumes from, or nil.
func (c *Controller) findResumePart(t *pb.Task, digest []byte) *pb.Checkpoint {
	at := c.st.Attempt(t.JobId, t.Epoch).GetResume()
	if at == nil {
		return nil
	}
	index := &c.transfers.resumeParts
	if index.computedFrom == nil || !index.computedFrom.SameCheckpoints(c.st) {
		index.byAttempt = map[resumingAttempt]map[string]*pb.Checkpoint{}
	}
	index.computedFrom = c.st
	key := resumingAttempt{t.JobId, t.Epoch}
	if index.byAttempt[key] == nil {
		index.byAttempt[key] = map[string]*pb.Checkpoint{}
		if step := c.st.SavedStep(t.JobId, at); step != nil {
			for _, part := range step.Ranks {
				index.byAttempt[key][string(part.ManifestSha256)] = part
			}
		}
	}
	return index.byAttempt[key][string(digest)]
}

// withoutMembers returns a part without the list of its recovery point, which an agent does not need
// and which grows with the gang.
func withoutMembers(part *pb.Checkpoint) *pb.Checkpoint {
	if len(part.Tree.GetMembers()) == 0 {
		return part
	}
	part = state.CopyCheckpoint(part)
	part.Tree = state.CopyCheckpointTree(part.Tree)
	part.Tree.Members = nil
	return part
}

// withoutKeptSteps returns a part without the list that could make the assignment of a large gang exceed
// the size of a journal record.
func withoutKeptSteps(part *pb.Checkpoint) *pb.Checkpoint {
	part = state.CopyCheckpoint(part)
	part.Tree = state.CopyCheckpointTree(part.Tree)
	part.Tree.KeptSteps = nil
	return part
}

// storedHolding describes one part of the version v in a store.
func storedHolding(v *pb.StoredVersion, part *pb.Checkpoint) *pb.Holding {
	return &pb.Holding{Checkpoint: part, Stored: state.StoredPartVersion(v, part)}
}
