package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file decides which parts of a gang's checkpoint trees form a recovery point. A save is complete
// when every rank that writes its series has stored the same save.

// Limits on the description of a tree.
const (
	maxTreeSaves     = 8
	maxTreeKeptSteps = 1024
	maxTreePathBytes = 4096
)

func checkTree(c *pb.Checkpoint) *pb.Fault {
	switch t := c.Tree; {
	case t == nil:
	case c.Revision == 0 || t.State < pb.TreeState_TREE_STATE_WRITING || t.State > pb.TreeState_TREE_STATE_FINISHED:
		return invalidFieldError("checkpoint.tree", "a tree needs a revision and a state")
	case len(t.Saves) > maxTreeSaves || len(t.KeptSteps) > maxTreeKeptSteps || len(t.CoveredRanks) > maxTasks || len(t.EntryPath) > maxTreePathBytes ||
		len(t.Notice) > maxTextBytes || len(t.OtherContent.GetManifestSha256()) > manifestDigestBytes ||
		isModelTooLarge(t.Model) || isModelTooLarge(t.FinalModel):
		return invalidFieldError("checkpoint.tree", "the description of the tree is too large")
	}
	return nil
}

func isModelTooLarge(m *pb.SavedModel) bool {
	return len(m.GetPath())+len(m.GetProblem()) > maxTreePathBytes || len(m.GetSha256()) > manifestDigestBytes
}

// recordsTrees reports whether the tasks of a placement can all record their checkpoint directories.
func (a *applier) recordsTrees(job *pb.Job, tasks []*pb.TaskPlacement) bool {
	return a.txn.Supports(stateversion.CheckpointTrees) && job.Spec.GetCheckpoint().GetPath() != "" &&
		!slices.ContainsFunc(tasks, func(t *pb.TaskPlacement) bool { return !a.txn.Node(t.GetNodeId()).GetCheckpointTrees() })
}

// chooseKeeperRanks returns Attempt.keeper_ranks for a placement that resumes from the given step, or
// from a version in a store. Ranks that may share a directory get no keepers, because only the lowest of
// those ranks stores parts. Ranks that may restore only their own parts get none, because each part must be
// complete.
func (a *applier) chooseKeeperRanks(job *pb.Job, attempt *pb.Attempt, stored *pb.StoredVersion, tasks []*pb.TaskPlacement) (ranks []int32) {
	if !a.txn.Supports(stateversion.KeeperRanks) || !attempt.CheckpointTrees || attempt.WorldSize < 2 {
		return nil
	}
	if state.MayRestoreOwnPart(job.Spec.GetCheckpoint()) {
		return nil
	}
	mayShareDir := func(role *pb.RoleSpec) bool { return role.Workdir != "" && role.Image == "" }
	hasOldAgent := func(t *pb.TaskPlacement) bool {
		return a.txn.Node(t.GetNodeId()).GetRestoreSupport() == pb.RestoreSupport_RESTORE_SUPPORT_UNSPECIFIED
	}
	if slices.ContainsFunc(job.Spec.Roles, mayShareDir) || slices.ContainsFunc(tasks, hasOldAgent) {
		return nil
	}
	step := a.txn.SavedStep(job.Id, attempt.Resume)
	if stored != nil {
		step = state.StoredStep(job.Id, stored)
	}
	if step == nil || step.Leader == nil {
		return nil
	}
	for _, part := range step.Ranks {
		ranks = append(ranks, part.Rank%attempt.WorldSize)
	}
	slices.Sort(ranks)
	return slices.Compact(ranks)
}

// treeMatcher holds the tree parts of one attempt.
type treeMatcher struct {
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

func newTreeMatcher(job *pb.Job, parts []*pb.Checkpoint) *treeMatcher {
	m := &treeMatcher{job: job, byRank: map[int32][]*pb.Checkpoint{}, covered: map[int32]bool{}, leader: -1, world: parts[0].WorldSize}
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

func (m *treeMatcher) ranks() pb.CheckpointRanks { return m.job.Spec.GetCheckpoint().GetRanks() }

// linkTreePart updates the recovery points of an attempt after a new part was stored. It returns the
// ranks that are now known to write every save.
func (a *applier) linkTreePart(job *pb.Job, added *pb.Checkpoint) (savingRanks []int32) {
	parts := a.txn.TreeParts(job.Id, added.Epoch)
	m := newTreeMatcher(job, parts)
	attempt := a.txn.Attempt(job.Id, added.Epoch)
	m.keepers = attempt.GetKeeperRanks()
	if step := a.txn.SavedStep(job.Id, attempt.GetResume()); step != nil && step.Epoch > 0 && step.Leader.GetWorldSize() == m.world {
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

func isSameMember(a, b *pb.TreeMember) bool {
	return a.Rank == b.Rank && a.Revision == b.Revision && a.Required == b.Required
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

func (m *treeMatcher) matchAll(leader, previous *pb.Checkpoint) (members []*pb.TreeMember) {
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
func (m *treeMatcher) matchRank(leader, previous *pb.Checkpoint, rank int32) *pb.TreeMember {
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
		if c.Tree.State != pb.TreeState_TREE_STATE_WRITING && c.SavedMs <= leader.SavedMs+shardWaitMS {
			return &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision}
		}
	}
	return m.keeperMember(rank)
}

// keeperMember returns the member of a keeper that has no part from the time of a save, or nil for any
// other rank. The recovery point is unusable until the keeper has stored the restored files.
func (m *treeMatcher) keeperMember(rank int32) *pb.TreeMember {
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
func (m *treeMatcher) writesEverySave(leader, previous *pb.Checkpoint, rank int32, sharesSeries bool) bool {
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
func (m *treeMatcher) wroteResumedSave(leader *pb.Checkpoint, rank int32) bool {
	if m.resumed == nil || len(leader.Tree.Saves) == 0 || !state.FindTreeMember(m.resumed.Leader.Tree.Members, rank).GetRequired() {
		return false
	}
	own, other := m.resumed.PartOfRank(leader.Rank), m.resumed.PartOfRank(rank)
	return own != nil && other != nil && saveOfSeries(own, leader.Tree.Saves[0].Series) != nil &&
		(other == m.resumed.Leader || hasPrimarySave(other, m.resumed.Leader))
}

func saveOfSeries(c *pb.Checkpoint, series uint64) *pb.TreeSave {
	if at := slices.IndexFunc(c.Tree.Saves, func(s *pb.TreeSave) bool { return s.Series == series }); at >= 0 {
		return c.Tree.Saves[at]
	}
	return nil
}

// hasPrimarySave reports whether a part has the save after which the leading rank's part is named.
func hasPrimarySave(c, leader *pb.Checkpoint) bool {
	if len(leader.Tree.Saves) == 0 || len(c.Tree.Saves) == 0 {
		return false
	}
	primary := leader.Tree.Saves[0]
	return isSameSave(primary, cmp.Or(saveOfSeries(c, primary.Series), c.Tree.Saves[0]))
}

// isSameSave reports whether two ranks describe the same save. Saves without a step are the same if
// they are closer to each other than to either rank's previous save. b may be nil.
func isSameSave(a, b *pb.TreeSave) bool {
	switch {
	case b == nil:
		return false
	case a.Step >= 0 && b.Step >= 0:
		return a.Step == b.Step
	}
	distance := max(a.BeganMs, b.BeganMs) - min(a.SavedMs, b.SavedMs)
	return (a.GapMs == 0 || distance < a.GapMs/2) && (b.GapMs == 0 || distance < b.GapMs/2)
}

// partners returns the leading rank and the ranks that have written its primary series repeatedly.
// Later attempts wait for those ranks from their first save on.
func (m *treeMatcher) partners(leader *pb.Checkpoint, changed int32) (ranks []int32) {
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

// rejectTreesWithUnknownShards is rejectStepWithUnknownShards for the first save of a series in a tree.
func (a *applier) rejectTreesWithUnknownShards(job *pb.Job, attempt *pb.Attempt) *pb.Fault {
	steps := a.txn.SavedSteps(job.Id)
	newest := state.NewestUsableStep(steps)
	if !newest.Leader.Tree.First || newest.Epoch != attempt.Epoch {
		return nil
	}
	points := slices.DeleteFunc(slices.Clone(steps), func(s state.SavedStep) bool {
		return !s.Usable || s.Leader == nil || s.Epoch != newest.Epoch || s.Step != newest.Step
	})
	if a.txn.TimeMS() >= points[len(points)-1].Leader.RegisteredMs+shardWaitMS {
		return nil
	}
	accounted := map[int32]bool{newest.Leader.Rank: true}
	for _, c := range newest.Ranks {
		accounted[c.Rank] = accounted[c.Rank] || len(c.Tree.Saves) > 0
		for _, rank := range c.Tree.CoveredRanks {
			accounted[rank] = accounted[rank] || !c.Tree.Explicit // a rank's own mark says nothing about the others
		}
	}
	task := a.findInterruptedTask(job, attempt, func(rank int32) bool { return accounted[rank] })
	if task == nil {
		return nil
	}
	for i := range points {
		a.setStepFault(&points[i], describeUnknownShard(task))
	}
	a.addEvent("checkpoint.partial", job.Id, task.Id, task.NodeId, "the checkpoint at step %d cannot be used: %s", newest.Step, describeUnknownShard(task))
	return a.refreshSavedStep(job.Id)
}

func describeUnknownShard(task *pb.Task) string {
	return fmt.Sprintf("rank %d was interrupted before it could save a shard of this first checkpoint; "+
		"if rank 0 saves for all ranks, set checkpoint: {ranks: first}", task.Rank)
}
