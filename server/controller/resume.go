package controller

import (
	"llmos/fsm/state"
	"llmos/proto/ganglist"
	pb "llmos/proto/llmos/v1"
	"llmos/server/replication"
)

// This file selects the content from which a task resumes.

// resumeSource is the checkpoint from which an attempt resumes.
type resumeSource struct {
	at     *pb.ResumePoint    // nil if the attempt starts from scratch or from a store
	stored *pb.StoredVersion  // set if the checkpoint is in a store outside the cluster
	step   *state.SavedStep   // nil if there is no checkpoint, or if the checkpoint no longer exists
	parts  state.PartSelector // set with step
}

func (c *Controller) findResumeSource(j *pb.Job, attempt *pb.Attempt) resumeSource {
	var source resumeSource
	if v := j.GetStore().GetResume(); v != nil && attempt.GetEpoch() == j.Epoch {
		source.stored = v
		source.step = state.StoredStep(j.Id, v)
	} else if source.at = attempt.GetResume(); source.at != nil {
		source.step = c.planner.Content().SavedStep(j.Id, source.at)
	}
	if source.step != nil {
		source.parts = source.step.PartSelector(j.GetSpec().GetCheckpoint(), attempt.GetWorldSize())
	}
	return source
}

// sharesParts reports whether every rank restores all parts of a tree. The gang list then has the parts.
func (s *resumeSource) sharesParts() bool { return s.step != nil && s.parts.RestoresAllParts() }

// lostPoint returns GangList.lost_resume.
func (s *resumeSource) lostPoint() *pb.ResumePoint {
	if s.step != nil && (s.step.Leader == nil || s.step.Usable) {
		return nil
	}
	return s.at
}

// assignResume sets the checkpoint from which a task resumes, and those further parts of a tree that the
// gang list lacks. It does so for an incomplete tree too, because a running task may still read its parts.
func (c *Controller) assignResume(a *pb.Assignment, gang *gangInfo) {
	source, t := gang.resume, a.Task
	if source.at == nil && source.stored == nil {
		return
	}
	var main *pb.Checkpoint
	if source.step != nil {
		main = source.step.CheckpointForRank(t.Rank)
	}
	if main != nil && source.stored == nil {
		main = c.st.CheckpointRecord(main) // the holders may have changed since the gang was cached
	}
	if main == nil {
		a.Resume = ganglist.LostResume(t, source.at)
		return
	}
	a.Resume = c.resumeHolding(source, main, t.NodeId)
	if source.sharesParts() {
		return
	}
	for _, part := range source.parts.OtherParts(t.Rank) {
		a.ResumeParts = append(a.ResumeParts, c.resumeHolding(source, withoutKeptSteps(part), t.NodeId))
	}
}

// sharedResumeParts returns GangList.resume_parts.
func (c *Controller) sharedResumeParts(source resumeSource) (parts []*pb.Holding) {
	if !source.sharesParts() {
		return nil
	}
	for _, part := range source.step.Ranks {
		parts = append(parts, c.resumeHolding(source, withoutKeptSteps(part), ""))
	}
	return parts
}

func (c *Controller) resumeHolding(source resumeSource, part *pb.Checkpoint, nodeID string) *pb.Holding {
	if source.stored != nil {
		return replication.StoredPartHolding(source.stored, part)
	}
	return c.planner.PartHolding(part, nodeID)
}

// withoutKeptSteps returns a part without the list that could make the assignment of a large gang exceed
// the size of a journal record.
func withoutKeptSteps(part *pb.Checkpoint) *pb.Checkpoint {
	part = state.CopyCheckpoint(part)
	part.Tree = state.CopyCheckpointTree(part.Tree)
	part.Tree.KeptSteps = nil
	return part
}
