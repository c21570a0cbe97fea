package state

import (
	"cmp"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file groups the parts of checkpoint trees into recovery points. Each part of the leading rank
// is a recovery point, and lists the other ranks' parts that belong to it. Several recovery points can
// therefore share a part.

// groupTrees returns the recovery points among the tree parts of a job, newest first. The parts that no
// recovery point lists form unusable steps. parts must be sorted by epoch.
func groupTrees(parts []*pb.Checkpoint) (steps []SavedStep) {
	for end := len(parts); end > 0; {
		start, _ := slices.BinarySearchFunc(parts, parts[end-1].Epoch, func(c *pb.Checkpoint, epoch uint64) int {
			return cmp.Compare(c.Epoch, epoch)
		})
		steps = append(steps, groupAttemptTrees(parts[start:end])...)
		end = start
	}
	return steps
}

// partTable finds the parts of one attempt by rank and revision, and records which parts are listed.
type partTable struct {
	parts []*pb.Checkpoint
	links []partLink  // one for each part
	ranks []rankChain // by rank
}

type partLink struct {
	rank     int32
	revision uint32
	previous int32 // 1 + the index of the rank's preceding part, or 0
	isListed bool
}

type rankChain struct {
	last         int32  // 1 + the index of the rank's last part, or 0
	newestListed uint32 // highest revision that a recovery point lists
}

// newPartTable returns the table of parts, and the leading parts.
func newPartTable(parts []*pb.Checkpoint) (t partTable, leaders []*pb.Checkpoint) {
	t = partTable{parts: parts, links: make([]partLink, len(parts))}
	var highest int32
	for i, c := range parts {
		t.links[i] = partLink{rank: c.Rank, revision: c.Revision}
		highest = max(highest, c.Rank)
		if isLeadingPart(c) {
			leaders = append(leaders, c)
		}
	}
	t.ranks = make([]rankChain, highest+1)
	for i := range t.links {
		chain := &t.ranks[t.links[i].rank]
		t.links[i].previous = chain.last
		chain.last = int32(i + 1)
	}
	return t, leaders
}

// listMembers calls list for each member of a recovery point, and returns the results.
func (t *partTable) listMembers(leader *pb.Checkpoint) []*pb.Checkpoint {
	parts := make([]*pb.Checkpoint, len(leader.Tree.Members))
	for i, m := range leader.Tree.Members {
		parts[i] = t.list(m)
	}
	return parts
}

// list marks the part that a member names as listed. It returns the part, or nil.
func (t *partTable) list(m *pb.TreeMember) *pb.Checkpoint {
	if int(m.Rank) >= len(t.ranks) {
		return nil
	}
	chain := &t.ranks[m.Rank]
	for at := chain.last; at > 0; at = t.links[at-1].previous {
		if link := &t.links[at-1]; link.revision == m.Revision {
			link.isListed = true
			chain.newestListed = max(chain.newestListed, m.Revision)
			return t.parts[at-1]
		}
	}
	return nil
}

func groupAttemptTrees(parts []*pb.Checkpoint) []SavedStep {
	table, leaders := newPartTable(parts)
	points := make([]SavedStep, len(leaders))
	for i, leader := range leaders {
		points[i] = recoveryPoint(leader, table.listMembers(leader))
	}
	slices.SortFunc(points, func(a, b SavedStep) int { return cmp.Compare(b.Revision, a.Revision) })
	for i := range points {
		points[i].Superseded = slices.ContainsFunc(points[:i], func(newer SavedStep) bool { return newer.Usable && newer.Step == points[i].Step })
	}
	var ahead, behind []*pb.Checkpoint
	for i, link := range table.links {
		switch {
		case link.isListed:
		case link.revision > table.ranks[link.rank].newestListed:
			ahead = append(ahead, parts[i])
		default:
			behind = append(behind, parts[i])
		}
	}
	return slices.Concat(groupUnlisted(ahead, points, 0), points, groupUnlisted(behind, nil, obsoleteRevision))
}

// obsoleteRevision distinguishes a step of obsolete parts from a step of parts that still wait.
const obsoleteRevision = 1<<32 - 1

// recoveryPoint returns the recovery point that a part leads. parts has the part of each member, or nil.
// recoveryPoint overwrites parts.
func recoveryPoint(leader *pb.Checkpoint, parts []*pb.Checkpoint) SavedStep {
	s := SavedStep{Epoch: leader.Epoch, Step: leader.Step, Revision: leader.Revision, Leader: leader, Usable: leader.Fault == ""}
	s.Ranks = parts[:0]
	s.RequiredRanks = make([]int32, 0, len(parts))
	for i, m := range leader.Tree.Members {
		c := parts[i]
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
		if revision != obsoleteRevision && c.Tree.State != pb.TreeState_TREE_STATE_WRITING && firstNewSave(c.Tree) != nil {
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
	if own == nil || !s.isRequiredMember(rank) {
		return s.Leader
	}
	// The level of a restored entry only decides which rank leads.
	areRestored := own.Tree.GetRestoredEntry() && s.Leader.Tree.GetRestoredEntry()
	if own.FallbackLevel != s.Leader.FallbackLevel && !areRestored {
		return s.Leader
	}
	return own
}

// DescribesRestoredSave reports whether a part has a restored entry or lists a restored save. tree may be
// nil.
func DescribesRestoredSave(tree *pb.CheckpointTree) bool {
	return tree.GetRestoredEntry() || slices.ContainsFunc(tree.GetSaves(), (*pb.TreeSave).GetRestored)
}

// firstNewSave returns the first save of a part that the part's own attempt wrote, or nil.
func firstNewSave(tree *pb.CheckpointTree) *pb.TreeSave {
	for _, save := range tree.Saves {
		if !save.Restored {
			return save
		}
	}
	return nil
}

// IsFinishedPart reports whether a part is a tree whose save is finished.
func IsFinishedPart(c *pb.Checkpoint) bool {
	return c.Tree.GetState() == pb.TreeState_TREE_STATE_FINISHED
}

// PartialParts returns the parts of an attempt that are newer than the newest usable step, and that
// this step does not include. steps must be sorted newest first.
func PartialParts(steps []SavedStep, epoch uint64) (parts []*pb.Checkpoint) {
	usable := NewestUsableStep(steps)
	for i := range steps {
		if &steps[i] == usable || steps[i].Epoch != epoch {
			break
		}
		for _, part := range steps[i].Ranks {
			hasNoNewFiles := part.Tree.GetRestoredEntry() && !IsFinishedPart(part)
			isEmpty := part.Tree.GetState() == pb.TreeState_TREE_STATE_WRITING
			if !hasNoNewFiles && !isEmpty && (usable == nil || usable.PartOfRank(part.Rank) != part) {
				parts = append(parts, part)
			}
		}
	}
	return parts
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
	at, found := searchMembers(members, rank)
	if !found {
		return nil
	}
	return members[at]
}

func searchMembers(members []*pb.TreeMember, rank int32) (at int, found bool) {
	if rank >= 0 && int(rank) < len(members) && members[rank].Rank == rank { // every lower rank is a member
		return int(rank), true
	}
	return slices.BinarySearchFunc(members, rank, func(m *pb.TreeMember, rank int32) int { return cmp.Compare(m.Rank, rank) })
}

// OtherPartsForRank returns the parts that a rank restores besides CheckpointForRank. world is the
// number of tasks of the attempt that resumes. For many ranks, use a PartSelector.
func (s *SavedStep) OtherPartsForRank(spec *pb.CheckpointSpec, rank, world int32) []*pb.Checkpoint {
	return s.PartSelector(spec, world).OtherParts(rank)
}

// PartSelector selects the parts of a step that each rank of an attempt restores.
type PartSelector struct {
	step     *SavedStep
	onlyOwn  bool
	covering map[int32][]*pb.Checkpoint // by covered rank; set only if onlyOwn is true
}

// PartSelector returns the selector for an attempt with world tasks that resumes from the step.
func (s *SavedStep) PartSelector(spec *pb.CheckpointSpec, world int32) PartSelector {
	p := PartSelector{step: s}
	if s.Leader == nil || world != s.Leader.WorldSize || !MayRestoreOwnPart(spec) {
		return p
	}
	mayBeShard := func(c *pb.Checkpoint) bool {
		return c.Tree.State != pb.TreeState_TREE_STATE_FINISHED || c.Tree.RestoredEntry
	}
	p.onlyOwn = spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN || !slices.ContainsFunc(s.Ranks, mayBeShard)
	if !p.onlyOwn {
		return p
	}
	p.covering = map[int32][]*pb.Checkpoint{}
	for _, c := range s.Ranks {
		for _, rank := range c.Tree.GetCoveredRanks() {
			p.covering[rank] = slices.Compact(append(p.covering[rank], c))
		}
	}
	return p
}

// RestoresAllParts reports whether every rank restores every part of the step.
func (p PartSelector) RestoresAllParts() bool { return p.step.Leader != nil && !p.onlyOwn }

// OtherParts returns OtherPartsForRank, in time that is proportional to the result.
func (p PartSelector) OtherParts(rank int32) []*pb.Checkpoint {
	s := p.step
	if s.Leader == nil {
		return nil
	}
	parts := s.Ranks
	if p.onlyOwn {
		parts = p.covering[rank]
		if own := s.PartOfRank(rank); own != nil {
			parts = []*pb.Checkpoint{own}
		}
	}
	main := s.entryPart(rank)
	return slices.DeleteFunc(slices.Clone(parts), func(c *pb.Checkpoint) bool { return c == main })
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
	if save := firstNewSave(leader.Tree); save != nil {
		savedMS = save.SavedMs
	} else if steps[at].Usable { // otherwise the keepers must learn that the step needs their parts
		return nil
	}
	return &pb.TreeRetention{JobId: j.Id, Epoch: j.Epoch, LeadingRank: leader.Rank, KeptSteps: leader.Tree.KeptSteps,
		SavedMs: savedMS, Explicit: leader.Tree.Explicit, RestoredEntry: leader.Tree.RestoredEntry}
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
				Model: c.Tree.Model, FinalModel: c.Tree.FinalModel, RestoredEntry: c.Tree.RestoredEntry}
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
