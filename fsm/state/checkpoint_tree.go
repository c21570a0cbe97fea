package state

import (
	"cmp"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file groups the parts of checkpoint trees into recovery points. Each part of the leading rank
// is a recovery point, and lists the other ranks' parts that belong to it. Several recovery points can
// therefore share a part.

type partID struct {
	rank     int32
	revision uint32
}

// groupTrees returns the recovery points among the tree parts of a job, newest first. The parts that no
// recovery point lists form unusable steps. parts must be sorted by epoch.
func groupTrees(parts []*pb.Checkpoint) (steps []SavedStep) {
	for end := len(parts); end > 0; {
		start := slices.IndexFunc(parts, func(c *pb.Checkpoint) bool { return c.Epoch == parts[end-1].Epoch })
		steps = append(steps, groupAttemptTrees(parts[start:end])...)
		end = start
	}
	return steps
}

func groupAttemptTrees(parts []*pb.Checkpoint) []SavedStep {
	byID := make(map[partID]*pb.Checkpoint, len(parts))
	for _, c := range parts {
		byID[partID{c.Rank, c.Revision}] = c
	}
	var points []SavedStep
	listed := make(map[*pb.Checkpoint]bool, len(parts))
	newestListed := map[int32]uint32{} // revision by rank
	for _, leader := range parts {
		if len(leader.Tree.Members) == 0 {
			continue
		}
		point := RecoveryPoint(leader, func(m *pb.TreeMember) *pb.Checkpoint { return byID[partID{m.Rank, m.Revision}] })
		for _, c := range point.Ranks {
			listed[c] = true
			newestListed[c.Rank] = max(newestListed[c.Rank], c.Revision)
		}
		points = append(points, point)
	}
	slices.SortFunc(points, func(a, b SavedStep) int { return cmp.Compare(b.Revision, a.Revision) })
	for i := range points {
		points[i].Superseded = slices.ContainsFunc(points[:i], func(newer SavedStep) bool { return newer.Usable && newer.Step == points[i].Step })
	}
	var ahead, behind []*pb.Checkpoint
	for _, c := range parts {
		switch {
		case listed[c]:
		case c.Revision > newestListed[c.Rank]:
			ahead = append(ahead, c)
		default:
			behind = append(behind, c)
		}
	}
	return slices.Concat(groupUnlisted(ahead, points, 0), points, groupUnlisted(behind, nil, obsoleteRevision))
}

// obsoleteRevision distinguishes a step of obsolete parts from a step of parts that still wait.
const obsoleteRevision = 1<<32 - 1

// RecoveryPoint returns the recovery point that a part leads. find returns a member's part, or nil.
func RecoveryPoint(leader *pb.Checkpoint, find func(*pb.TreeMember) *pb.Checkpoint) SavedStep {
	s := SavedStep{Epoch: leader.Epoch, Step: leader.Step, Revision: leader.Revision, Leader: leader, Usable: leader.Fault == ""}
	for _, m := range leader.Tree.Members {
		c := find(m)
		if c != nil {
			s.Ranks = append(s.Ranks, c)
		}
		if c != nil || m.Required {
			s.RequiredRanks = append(s.RequiredRanks, m.Rank)
		}
		s.Usable = s.Usable && (c != nil || !m.Required)
	}
	return s
}

// groupUnlisted groups parts by step, newest first. parts must be sorted by step. Each step lacks the
// part of the rank that leads points.
func groupUnlisted(parts []*pb.Checkpoint, points []SavedStep, revision uint32) (steps []SavedStep) {
	for _, c := range parts {
		if len(steps) == 0 || steps[len(steps)-1].Step != c.Step {
			steps = append(steps, SavedStep{Epoch: c.Epoch, Step: c.Step, Revision: revision, Superseded: true})
		}
		s := &steps[len(steps)-1]
		s.Ranks = append(s.Ranks, c)
		s.RequiredRanks = append(s.RequiredRanks, c.Rank)
		if revision != obsoleteRevision && c.Tree.State != pb.TreeState_TREE_STATE_WRITING && len(c.Tree.Saves) > 0 {
			s.Superseded = slices.ContainsFunc(points, func(point SavedStep) bool { return point.Step == c.Step })
		}
	}
	for i := range steps {
		s := &steps[i]
		slices.SortStableFunc(s.Ranks, func(a, b *pb.Checkpoint) int { return cmp.Compare(a.Rank, b.Rank) })
		var leadingRank int32
		if len(points) > 0 {
			leadingRank = points[0].Leader.Rank
		}
		s.RequiredRanks = append(s.RequiredRanks, leadingRank)
		slices.Sort(s.RequiredRanks)
		s.RequiredRanks = slices.Compact(s.RequiredRanks)
	}
	slices.SortStableFunc(steps, func(a, b SavedStep) int { return cmp.Compare(b.Ranks[0].SavedMs, a.Ranks[0].SavedMs) })
	return steps
}

// entryPart returns the part whose entry a rank's LLMOS_RESUME names: the rank's own if the rank
// wrote a share of the save, and otherwise that of the leading rank.
func (s *SavedStep) entryPart(rank int32) *pb.Checkpoint {
	own := s.PartOfRank(rank)
	if own == nil || !s.isRequiredMember(rank) || own.FallbackLevel != s.Leader.FallbackLevel {
		return s.Leader
	}
	return own
}

// PartOfRank returns a rank's part of the step, or nil.
func (s *SavedStep) PartOfRank(rank int32) *pb.Checkpoint {
	at, found := slices.BinarySearchFunc(s.Ranks, rank, func(c *pb.Checkpoint, rank int32) int { return cmp.Compare(c.Rank, rank) })
	if !found {
		return nil
	}
	return s.Ranks[at]
}

func (s *SavedStep) isRequiredMember(rank int32) bool {
	return FindTreeMember(s.Leader.Tree.Members, rank).GetRequired()
}

// FindTreeMember returns the member of a rank, or nil. members must be sorted by rank.
func FindTreeMember(members []*pb.TreeMember, rank int32) *pb.TreeMember {
	at, found := slices.BinarySearchFunc(members, rank, func(m *pb.TreeMember, rank int32) int { return cmp.Compare(m.Rank, rank) })
	if !found {
		return nil
	}
	return members[at]
}

// OtherPartsForRank returns the parts that a rank restores besides CheckpointForRank. world is the
// number of tasks of the attempt that resumes.
func (s *SavedStep) OtherPartsForRank(spec *pb.CheckpointSpec, rank, world int32) []*pb.Checkpoint {
	if s.Leader == nil {
		return nil
	}
	main := s.entryPart(rank)
	onlyOwn := spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN
	if spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_UNSPECIFIED && spec.GetMemoryEveryMs() > 0 {
		onlyOwn = !slices.ContainsFunc(s.Ranks, func(c *pb.Checkpoint) bool { return c.Tree.State != pb.TreeState_TREE_STATE_FINISHED })
	}
	onlyOwn = onlyOwn && world == s.Leader.WorldSize
	return slices.DeleteFunc(slices.Clone(s.Ranks), func(c *pb.Checkpoint) bool {
		return c == main || onlyOwn && c.Rank != rank && (s.PartOfRank(rank) != nil || !slices.Contains(c.Tree.CoveredRanks, rank))
	})
}

// MayRestoreOwnPart reports whether a rank of a job can resume from its own part alone.
func MayRestoreOwnPart(spec *pb.CheckpointSpec) bool {
	isDefaultInMemory := spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_UNSPECIFIED && spec.GetMemoryEveryMs() > 0
	return isDefaultInMemory || spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN
}

// TreeRetention returns the saves that the leading rank of a job's latest attempt keeps, or nil if no
// rank has finished a save.
func TreeRetention(j *pb.Job, steps []SavedStep) *pb.TreeRetention {
	at := slices.IndexFunc(steps, func(s SavedStep) bool { return s.Leader != nil && s.Epoch == j.Epoch })
	if at < 0 {
		return nil
	}
	leader := steps[at].Leader
	savedMS := leader.SavedMs
	if len(leader.Tree.Saves) > 0 {
		savedMS = leader.Tree.Saves[0].SavedMs
	} else if steps[at].Usable { // otherwise the keepers must learn that the step needs their parts
		return nil
	}
	return &pb.TreeRetention{JobId: j.Id, Epoch: j.Epoch, LeadingRank: leader.Rank, KeptSteps: leader.Tree.KeptSteps,
		SavedMs: savedMS, Explicit: leader.Tree.Explicit}
}

// StoredStep returns a version in a store as a step of a job.
func StoredStep(jobID string, v *pb.StoredVersion) *SavedStep {
	s := &SavedStep{Epoch: v.Epoch, Step: v.Number, Usable: true}
	for _, p := range v.Parts {
		c := &pb.Checkpoint{JobId: jobID, Epoch: v.Epoch, Step: v.Number, Rank: p.Rank, Name: p.Name, ManifestSha256: p.ManifestSha256, SizeBytes: p.SizeBytes,
			Files: p.Files, SavedMs: v.TimeMs, WorldSize: v.WorldSize, FallbackLevel: v.FallbackLevel, Tree: p.Tree}
		s.Ranks = append(s.Ranks, c)
		s.RequiredRanks = append(s.RequiredRanks, p.Rank)
		if len(p.Tree.GetMembers()) > 0 {
			s.Leader = c
		}
	}
	if s.Leader == nil && v.Parts[0].Tree != nil { // anyone with access to a store can edit the record
		s.Leader = s.Ranks[0]
	}
	return s
}

// StoredParts returns the parts of a usable step as a store records them.
func (s *SavedStep) StoredParts() (parts []*pb.StoredPart) {
	for _, c := range s.RequiredCheckpoints() {
		p := &pb.StoredPart{Rank: c.Rank, Name: c.Name, ManifestSha256: c.ManifestSha256, SizeBytes: c.SizeBytes, Files: c.Files}
		if c.Tree != nil {
			p.Tree = &pb.CheckpointTree{EntryPath: c.Tree.EntryPath, State: c.Tree.State, CoveredRanks: c.Tree.CoveredRanks,
				Model: c.Tree.Model, FinalModel: c.Tree.FinalModel}
		}
		if c == s.Leader {
			for _, other := range s.Ranks {
				p.Tree.Members = append(p.Tree.Members, &pb.TreeMember{Rank: other.Rank, Required: s.entryPart(other.Rank) == other})
			}
		}
		parts = append(parts, p)
	}
	return parts
}

// ResumesFromTree reports whether the next attempt of a job may load a tree, which only some agents can.
func (s *State) ResumesFromTree(j *pb.Job) bool {
	if parts := j.Store.GetNewest().GetParts(); len(parts) > 0 && parts[0].Tree != nil {
		return true
	}
	if j.SavedMs == 0 {
		return false
	}
	for c := range s.checkpoints.recordsWithPrefix(nulTerminatedKey(j.Id)) {
		if c.Tree != nil {
			return true
		}
	}
	return false
}

// TreeParts returns the tree parts of one attempt of a job.
func (t *Txn) TreeParts(jobID string, epoch uint64) (parts []*pb.Checkpoint) {
	for r := range valuesWithPrefix(t.checkpoints.Root(), attemptKey(jobID, epoch)) {
		if r.rec.Tree != nil {
			parts = append(parts, r.rec)
		}
	}
	return parts
}
