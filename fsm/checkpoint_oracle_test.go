package fsm

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file is the oracle for storeTreePart. It computes the members of recovery points from all records of
// an attempt, without an index. State versions 8 and 9 were released with these results.

// applyByScan returns the state after an entry, with linkByScan in place of storeTreePart.
func applyByScan(f *FSM, index uint64, entry *pb.Entry) *state.State {
	a := &applier{fsm: f, txn: state.Begin(f.State(), index, entry.TimeMs), access: &accessCache{}}
	for _, c := range entry.Commands {
		report := c.GetRegisterCheckpoint()
		if !a.isNewTreePart(report) {
			a.applyCommand(c)
			continue
		}
		job := a.txn.Job(report.Checkpoint.JobId)
		part := a.newCheckpointRecord(job, report.NodeId, a.checkpointAtStateVersion(report.Checkpoint), report.InMemory)
		a.txn.PutCheckpoint(part)
		a.refreshSavedStep(job.Id, a.linkByScan(job, part)...)
	}
	a.propagatePending()
	return a.txn.Commit()
}

func (a *applier) isNewTreePart(report *pb.RegisterCheckpoint) bool {
	c := a.checkpointAtStateVersion(report.GetCheckpoint())
	if c.GetTree() == nil || a.txn.CheckpointWithContent(c) != nil || a.txn.Checkpoint(c).GetSavedMs() >= c.SavedMs {
		return false
	}
	_, f := a.findReportingTask(a.txn.Job(c.JobId), report.NodeId, c)
	return f == nil
}

func findSavedStep(steps []state.SavedStep, at *pb.ResumePoint) *state.SavedStep {
	for i := range steps {
		if steps[i].Is(at) {
			return &steps[i]
		}
	}
	return nil
}

// scanMatcher holds the tree parts of one attempt.
type scanMatcher struct {
	job     *pb.Job
	byRank  map[int32][]*pb.Checkpoint // newest first
	covered map[int32]bool
	leader  int32 // -1 if no rank has finished a save
	world   int32
	resumed *state.SavedStep // the recovery point of the same ranks that the attempt started from, or nil
	keepers []int32          // see Attempt.keeper_ranks
	// The ranks below this number must save each step, because the job says so.
	trainingTasks int32
}

func newScanMatcher(job *pb.Job, parts []*pb.Checkpoint) *scanMatcher {
	m := &scanMatcher{job: job, byRank: map[int32][]*pb.Checkpoint{}, covered: map[int32]bool{}, leader: -1, world: parts[0].WorldSize}
	if m.ranks() == pb.CheckpointRanks_CHECKPOINT_RANKS_EACH {
		m.trainingTasks = cmp.Or(parts[0].TrainingTasks, m.world)
	}
	slices.SortFunc(parts, func(a, b *pb.Checkpoint) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), cmp.Compare(b.Revision, a.Revision))
	})
	var level uint32
	for _, c := range parts {
		m.byRank[c.Rank] = append(m.byRank[c.Rank], c)
		for _, rank := range c.Tree.CoveredRanks {
			m.covered[rank] = true
		}
		mayLead := c.Rank == 0 || m.ranks() != pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST
		if mayLead && c.Tree.State == pb.TreeState_TREE_STATE_FINISHED && (m.leader < 0 || c.FallbackLevel < level) {
			m.leader = c.Rank
			level = c.FallbackLevel
		}
	}
	return m
}

func (m *scanMatcher) ranks() pb.CheckpointRanks { return m.job.Spec.GetCheckpoint().GetRanks() }

// linkByScan updates the recovery points of an attempt after a new part was stored. It returns the
// ranks that are now known to write every save.
func (a *applier) linkByScan(job *pb.Job, added *pb.Checkpoint) (savingRanks []int32) {
	var parts []*pb.Checkpoint
	a.txn.FirstCheckpoint(job.Id, added.Epoch, func(c *pb.Checkpoint) bool {
		if c.Tree != nil {
			parts = append(parts, c)
		}
		return false
	})
	m := newScanMatcher(job, parts)
	attempt := a.txn.Attempt(job.Id, added.Epoch)
	m.keepers = attempt.GetKeeperRanks()
	if step := findSavedStep(a.txn.SavedSteps(job.Id), attempt.GetResume()); step != nil && step.Epoch > 0 && step.Leader.GetWorldSize() == m.world {
		m.resumed = step
	}
	var previous *pb.Checkpoint
	for _, c := range slices.Backward(parts) { // each rank's oldest part first
		var members []*pb.TreeMember
		switch {
		case c.Rank != m.leader || c.Tree.State != pb.TreeState_TREE_STATE_FINISHED:
		case len(c.Tree.Members) == 0 || len(added.Tree.CoveredRanks) > 0 && added.Rank != m.leader:
			members = m.matchAll(c, previous)
		case added.Rank == m.leader:
			members = c.Tree.Members
		default:
			members = withMember(c.Tree.Members, added.Rank, m.matchRank(c, previous, added.Rank))
		}
		if !slices.EqualFunc(members, c.Tree.Members, isSameMember) {
			c = state.CopyCheckpoint(c)
			c.Tree = state.CopyCheckpointTree(c.Tree)
			c.Tree.Members = members
			a.txn.PutCheckpoint(c)
		}
		if len(members) > 0 {
			previous = c
		}
	}
	return m.partners(previous, added.Rank)
}

// withMember returns members with the member of a rank replaced. A nil member removes the rank.
func withMember(members []*pb.TreeMember, rank int32, member *pb.TreeMember) []*pb.TreeMember {
	members = slices.DeleteFunc(slices.Clone(members), func(m *pb.TreeMember) bool { return m.Rank == rank })
	if member == nil {
		return members
	}
	at, _ := slices.BinarySearchFunc(members, rank, func(m *pb.TreeMember, rank int32) int { return cmp.Compare(m.Rank, rank) })
	return slices.Insert(members, at, member)
}

func (m *scanMatcher) matchAll(leader, previous *pb.Checkpoint) (members []*pb.TreeMember) {
	for rank := range m.world {
		if rank == leader.Rank {
			members = append(members, &pb.TreeMember{Rank: rank, Step: leader.Step, Revision: leader.Revision, Required: true})
		} else if member := m.matchRank(leader, previous, rank); member != nil {
			members = append(members, member)
		}
	}
	return members
}

// matchRank returns a rank's member of the recovery point that leader leads, or nil if the rank has
// nothing to add. previous is the preceding part of the leading rank, and may be nil.
func (m *scanMatcher) matchRank(leader, previous *pb.Checkpoint, rank int32) *pb.TreeMember {
	parts := m.byRank[rank]
	shared := slices.DeleteFunc(slices.Clone(leader.Tree.Saves), func(save *pb.TreeSave) bool {
		return !slices.ContainsFunc(parts, func(c *pb.Checkpoint) bool { return saveOfSeries(c, save.Series) != nil })
	})
	everySave := m.writesEverySave(leader, previous, rank, len(shared) > 0)
	required := (len(shared) > 0 || everySave) && m.ranks() != pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST
	matches := func(c *pb.Checkpoint) bool {
		if slices.ContainsFunc(shared, func(save *pb.TreeSave) bool { return !isSameSave(save, saveOfSeries(c, save.Series)) }) {
			return false
		}
		return len(shared) > 0 && (rank >= m.trainingTasks || shared[0] == leader.Tree.Saves[0]) || everySave && hasPrimarySave(c, leader)
	}
	// A rank that must mark each of its saves has not finished a save that is only quiet.
	needsEvidence := rank < m.trainingTasks && leader.Tree.Explicit
	for _, c := range parts {
		if c.Tree.State == pb.TreeState_TREE_STATE_WRITING {
			if slices.ContainsFunc(shared, func(save *pb.TreeSave) bool { return isSameSave(save, saveOfSeries(c, save.Series)) }) {
				break // the rank's earlier parts lack some files of the save
			}
		} else if matches(c) && (!needsEvidence || c.Tree.State == pb.TreeState_TREE_STATE_FINISHED) {
			return &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision, Required: required}
		}
	}
	if required {
		return &pb.TreeMember{Rank: rank, Required: true}
	}
	for _, c := range parts {
		if c.Tree.State != pb.TreeState_TREE_STATE_WRITING && c.SavedMs <= leader.SavedMs+state.ShardWaitMS {
			return &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision}
		}
	}
	return m.keeperMember(rank)
}

// keeperMember returns the member of a keeper that has no part from the time of a save, or nil for any
// other rank. The recovery point is unusable until the keeper has stored the restored files.
func (m *scanMatcher) keeperMember(rank int32) *pb.TreeMember {
	if _, isKeeper := slices.BinarySearch(m.keepers, rank); !isKeeper {
		return nil
	}
	for _, c := range slices.Backward(m.byRank[rank]) {
		if c.Tree.State != pb.TreeState_TREE_STATE_WRITING {
			return &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision}
		}
	}
	return &pb.TreeMember{Rank: rank, Required: true}
}

// writesEverySave reports whether a rank must have the leading rank's primary save, even if its own
// entry belongs to another series, as rank-1-step-10 and step-10 do.
func (m *scanMatcher) writesEverySave(leader, previous *pb.Checkpoint, rank int32, sharesSeries bool) bool {
	parts := m.byRank[rank]
	hasStepOf := func(of *pb.Checkpoint) bool {
		return len(of.GetTree().GetSaves()) > 0 && of.Tree.Saves[0].Step >= 0 &&
			slices.ContainsFunc(parts, func(c *pb.Checkpoint) bool {
				return len(c.Tree.Saves) > 0 && c.Tree.Saves[0].Step == of.Tree.Saves[0].Step
			})
	}
	wasRequired := func(of *pb.Checkpoint) bool {
		return state.FindTreeMember(of.GetTree().GetMembers(), rank).GetRequired()
	}
	_, saved := slices.BinarySearch(m.job.SavingRanks, rank)
	saved = saved || m.wroteResumedSave(leader, rank)
	switch {
	case len(parts) == 0:
		return !m.covered[rank] && (rank < m.trainingTasks || saved || wasRequired(leader) || wasRequired(previous))
	case rank < m.trainingTasks:
		return true
	}
	return !sharesSeries && (saved || hasStepOf(leader) || hasStepOf(previous))
}

// wroteResumedSave reports whether a rank had a share in the save that the attempt started from, and
// the leading rank is continuing a series of that save.
func (m *scanMatcher) wroteResumedSave(leader *pb.Checkpoint, rank int32) bool {
	if m.resumed == nil || len(leader.Tree.Saves) == 0 || !state.FindTreeMember(m.resumed.Leader.Tree.Members, rank).GetRequired() {
		return false
	}
	own, other := m.resumed.PartOfRank(leader.Rank), m.resumed.PartOfRank(rank)
	return own != nil && other != nil && saveOfSeries(own, leader.Tree.Saves[0].Series) != nil &&
		(other == m.resumed.Leader || hasPrimarySave(other, m.resumed.Leader))
}

// partners returns the leading rank and the ranks that have written its primary series repeatedly.
// Later attempts wait for those ranks from their first save on.
func (m *scanMatcher) partners(leader *pb.Checkpoint, changed int32) (ranks []int32) {
	if leader == nil {
		return nil
	}
	for _, member := range leader.Tree.Members {
		if member.Rank == leader.Rank || !member.Required || changed != leader.Rank && changed != member.Rank {
			continue
		}
		if slices.ContainsFunc(m.byRank[member.Rank], func(c *pb.Checkpoint) bool {
			if c.Revision != member.Revision || !hasPrimarySave(c, leader) {
				return false
			}
			// With the first save, a rank may write a file that it never writes again.
			return saveOfSeries(c, leader.Tree.Saves[0].Series) != nil || !leader.Tree.First && c.FallbackLevel == leader.FallbackLevel
		}) {
			ranks = append(ranks, member.Rank)
		}
	}
	if len(ranks) == 0 && leader.Rank > 0 { // the rank may lead only until rank 0 has saved
		return nil
	}
	return append(ranks, leader.Rank)
}
