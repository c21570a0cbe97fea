package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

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

// treeMatcher matches the tree parts of one attempt with the attempt's recovery points.
type treeMatcher struct {
	txn     *state.Txn
	job     *pb.Job
	epoch   uint64
	all     []*pb.Checkpoint // see Txn.TreeParts; nil until most ranks are needed
	leader  int32            // -1 if no rank has finished a save
	world   int32
	resumed *pb.Checkpoint // leads the recovery point of the same ranks that the attempt started from; may be nil
	keepers []int32        // see Attempt.keeper_ranks
	// The ranks below this number must save each step, because the job says so.
	trainingTasks int32
	succeeded     int32 // number of tasks that have succeeded
}

// newTreeMatcher returns the matcher for an attempt that has at least one tree part.
func newTreeMatcher(txn *state.Txn, job *pb.Job, epoch uint64) *treeMatcher {
	first := txn.FirstCheckpoint(job.Id, epoch, func(c *pb.Checkpoint) bool { return c.Tree != nil })
	attempt := txn.Attempt(job.Id, epoch)
	m := &treeMatcher{txn: txn, job: job, epoch: epoch, leader: -1, world: first.WorldSize, keepers: attempt.GetKeeperRanks()}
	if m.ranks() == pb.CheckpointRanks_CHECKPOINT_RANKS_EACH {
		m.trainingTasks = cmp.Or(first.TrainingTasks, m.world)
	}
	_, _, m.succeeded = txn.AttemptTaskCounts(job.Id, epoch)
	if txn.HasRepeatedRevisions(job.Id) {
		m.loadAllParts()
	}
	if m.ranks() != pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST {
		m.leader = txn.FirstFinishedRank(job.Id, epoch)
	} else if slices.ContainsFunc(m.partsOf(0), state.IsFinishedPart) {
		m.leader = 0
	}
	resumed := txn.MainCheckpoint(job.Id, attempt.GetResume())
	if isLeadingPart(resumed) && resumed.Epoch > 0 && resumed.WorldSize == m.world {
		m.resumed = resumed
	}
	m.delayChangeOfLeader()
	return m
}

func isLeadingPart(c *pb.Checkpoint) bool { return len(c.GetTree().GetMembers()) > 0 }

func (m *treeMatcher) ranks() pb.CheckpointRanks { return m.job.Spec.GetCheckpoint().GetRanks() }

func (m *treeMatcher) loadAllParts() {
	if m.all == nil {
		m.all = m.txn.TreeParts(m.job.Id, m.epoch)
	}
}

// partsOf returns the parts of a rank, newest first. The members of the parts can be out of date.
func (m *treeMatcher) partsOf(rank int32) []*pb.Checkpoint {
	if m.all == nil {
		return m.txn.RankParts(m.job.Id, m.epoch, rank)
	}
	start, _ := slices.BinarySearchFunc(m.all, rank, func(c *pb.Checkpoint, rank int32) int { return cmp.Compare(c.Rank, rank) })
	end := start
	for end < len(m.all) && m.all[end].Rank == rank {
		end++
	}
	return m.all[start:end]
}

// storeTreePart stores a new part and updates the recovery points of its attempt. It returns the ranks that
// are now known to write every save.
//
// A new recovery point is matched with all ranks. A part of another rank changes only that rank's members,
// unless the part covers other ranks. Such a part brings all members up to date, and state.MatchProgress
// limits that work to the ranks whose members can have changed.
func (a *applier) storeTreePart(job *pb.Job, added *pb.Checkpoint) (savingRanks []int32) {
	progress := a.txn.MatchProgress(job.Id)
	isCurrent := progress != nil && progress.Spec == job.Spec && progress.Epoch == added.Epoch && a.txn.Checkpoint(added) == nil
	a.txn.PutCheckpoint(added)
	m := newTreeMatcher(a.txn, job, added.Epoch)
	canTrack := added.Rank != m.leader && !a.txn.HasRepeatedRevisions(job.Id)
	isCurrent = isCurrent && canTrack

	var changed, stale []int32
	matchesAll := false
	switch {
	case added.Rank == m.leader:
	case len(added.Tree.CoveredRanks) == 0:
		changed = []int32{added.Rank}
		if isCurrent {
			stale = progress.StaleRanks
		}
	case isCurrent:
		changed = slices.Concat(progress.StaleRanks, added.Tree.CoveredRanks, []int32{added.Rank})
	default:
		matchesAll = true
		isCurrent = canTrack
	}
	newest, isExact := m.updateRecoveryPoints(changed, matchesAll)
	if isCurrent && isExact {
		// The rank can become a saving rank, which affects its next match.
		stale = append(slices.Clip(stale), added.Rank)
		a.txn.PutMatchProgress(job.Id, &state.MatchProgress{Spec: job.Spec, Epoch: added.Epoch, StaleRanks: stale})
	}
	return m.partners(newest, added.Rank)
}

// updateRecoveryPoints makes the finished parts of the leading rank the only recovery points of the attempt.
// In an existing recovery point, it matches the changed ranks again, or all ranks if matchesAll is true. It
// returns the newest leading part, or nil. isExact is false if a member keeps an outdated step.
func (m *treeMatcher) updateRecoveryPoints(changed []int32, matchesAll bool) (newest *pb.Checkpoint, isExact bool) {
	for _, c := range m.txn.LeadingParts(m.job.Id, m.epoch) {
		if c.Rank != m.leader || !state.IsFinishedPart(c) {
			m.putMembers(c, nil)
		}
	}
	isExact = true
	for _, c := range slices.Backward(m.partsOf(m.leader)) {
		if !state.IsFinishedPart(c) {
			continue
		}
		var isUpToDate bool
		if matchesAll || !isLeadingPart(c) {
			newest, isUpToDate = m.rematchAll(c, newest)
		} else {
			newest, isUpToDate = m.rematchRanks(c, newest, changed)
		}
		isExact = isExact && isUpToDate
	}
	return newest, isExact
}

func (m *treeMatcher) putMembers(c *pb.Checkpoint, members []*pb.TreeMember) *pb.Checkpoint {
	c = state.CopyCheckpoint(c)
	c.Tree = state.CopyCheckpointTree(c.Tree)
	c.Tree.Members = members
	m.txn.PutCheckpoint(c)
	return c
}

// rematchAll matches every rank with the recovery point that leader leads, and returns the stored part. It
// stores nothing if only the steps of members differ, and then returns false.
func (m *treeMatcher) rematchAll(leader, previous *pb.Checkpoint) (stored *pb.Checkpoint, isUpToDate bool) {
	m.loadAllParts()
	var members []*pb.TreeMember
	for rank := range m.world {
		if rank == leader.Rank {
			members = append(members, &pb.TreeMember{Rank: rank, Step: leader.Step, Revision: leader.Revision, Required: true})
		} else if member := m.matchRank(leader, previous, rank); member != nil {
			members = append(members, member)
		}
	}
	if slices.EqualFunc(members, leader.Tree.Members, isSameMember) {
		return leader, slices.EqualFunc(members, leader.Tree.Members, hasSameStep)
	}
	return m.putMembers(leader, members), true
}

// rematchRanks is rematchAll for some ranks.
func (m *treeMatcher) rematchRanks(leader, previous *pb.Checkpoint, ranks []int32) (stored *pb.Checkpoint, isUpToDate bool) {
	type change struct {
		rank   int32
		member *pb.TreeMember
	}
	var changes []change
	onlyStepsDiffer := true
	for _, rank := range ranks {
		if rank == leader.Rank || rank < 0 || rank >= m.world {
			continue
		}
		old := state.FindTreeMember(leader.Tree.Members, rank)
		member := m.matchRank(leader, previous, rank)
		if !isSameMember(old, member) || !hasSameStep(old, member) {
			changes = append(changes, change{rank, member})
			onlyStepsDiffer = onlyStepsDiffer && isSameMember(old, member)
		}
	}
	if onlyStepsDiffer {
		return leader, len(changes) == 0
	}
	for _, c := range changes {
		leader = m.txn.SetTreeMember(leader, c.rank, c.member)
	}
	return leader, true
}

// isSameMember reports whether two members name the same part in the same role. A member may be nil.
func isSameMember(a, b *pb.TreeMember) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Rank == b.Rank && a.Revision == b.Revision && a.Required == b.Required
}

func hasSameStep(a, b *pb.TreeMember) bool { return a.GetStep() == b.GetStep() }

// matchRank returns a rank's member of the recovery point that leader leads, or nil if the rank has
// nothing to add. previous is the preceding part of the leading rank, and may be nil.
func (m *treeMatcher) matchRank(leader, previous *pb.Checkpoint, rank int32) *pb.TreeMember {
	parts := m.partsOf(rank)
	shared := append(make([]*pb.TreeSave, 0, maxTreeSaves), leader.Tree.Saves...)
	shared = slices.DeleteFunc(shared, func(save *pb.TreeSave) bool { return !writesSeries(parts, save.Series) })
	everySave := m.writesEverySave(leader, previous, rank, parts, len(shared) > 0)
	required := (len(shared) > 0 || everySave) && m.ranks() != pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST
	matches := func(c *pb.Checkpoint) bool {
		if slices.ContainsFunc(shared, func(save *pb.TreeSave) bool { return !isSameSave(save, saveOfSeries(c, save.Series)) }) {
			return false
		}
		return len(shared) > 0 && (rank >= m.trainingTasks || shared[0] == leader.Tree.Saves[0]) || everySave && hasPrimarySave(c, leader)
	}
	// A rank that must mark each of its saves has not finished a save that is only quiet.
	needsEvidence := rank < m.trainingTasks && leader.Tree.Explicit && !leader.Tree.RestoredEntry
	var onlyShard *pb.TreeMember
	for _, c := range parts {
		if c.Tree.State == pb.TreeState_TREE_STATE_WRITING {
			if slices.ContainsFunc(shared, func(save *pb.TreeSave) bool { return isSameSave(save, saveOfSeries(c, save.Series)) }) {
				break // the rank's earlier parts lack some files of the save
			}
		} else if matches(c) && (!needsEvidence || c.Tree.State == pb.TreeState_TREE_STATE_FINISHED) {
			member := &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision, Required: required}
			if !hasDroppedSavesOf(c, leader) {
				return member
			}
			if !leader.Tree.RestoredEntry && hasPrimarySave(c, leader) {
				onlyShard = member
			}
		}
	}
	if onlyShard != nil { // the shard of the save matters more than the older saves
		return onlyShard
	}
	if required && !m.hasLeftEarlier(leader, rank, parts) {
		return &pb.TreeMember{Rank: rank, Required: true}
	}
	for _, c := range parts {
		if c.Tree.State != pb.TreeState_TREE_STATE_WRITING && c.SavedMs <= leader.SavedMs+state.ShardWaitMS {
			return &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision}
		}
	}
	return m.keeperMember(rank, parts)
}

// hasDroppedSavesOf reports whether a part has dropped restored saves that the recovery point of leader keeps.
func hasDroppedSavesOf(c, leader *pb.Checkpoint) bool {
	return slices.ContainsFunc(c.Tree.Saves, func(save *pb.TreeSave) bool { return save.Restored && save.SavedMs > leader.SavedMs })
}

// keeperMember returns the member of a keeper that has no part from the time of a save, or nil for any
// other rank. The recovery point is unusable until the keeper has stored the restored files.
func (m *treeMatcher) keeperMember(rank int32, parts []*pb.Checkpoint) *pb.TreeMember {
	if _, isKeeper := slices.BinarySearch(m.keepers, rank); !isKeeper {
		return nil
	}
	for _, c := range slices.Backward(parts) {
		if c.Tree.State != pb.TreeState_TREE_STATE_WRITING {
			return &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision}
		}
	}
	return &pb.TreeMember{Rank: rank, Required: true}
}

// writesEverySave reports whether a rank must have the leading rank's primary save, even if its own
// entry belongs to another series, as rank-1-step-10 and step-10 do.
func (m *treeMatcher) writesEverySave(leader, previous *pb.Checkpoint, rank int32, parts []*pb.Checkpoint, sharesSeries bool) bool {
	hasStepOf := func(of *pb.Checkpoint) bool {
		return len(of.GetTree().GetSaves()) > 0 && of.Tree.Saves[0].Step >= 0 &&
			slices.ContainsFunc(parts, func(c *pb.Checkpoint) bool {
				return len(c.Tree.Saves) > 0 && c.Tree.Saves[0].Step == of.Tree.Saves[0].Step
			})
	}
	wasRequired := func(of *pb.Checkpoint) bool {
		return state.FindTreeMember(of.GetTree().GetMembers(), rank).GetRequired()
	}
	hasSaved := func() bool {
		return isSavingRank(m.job, rank) || m.wroteResumedSave(leader, rank) || slices.ContainsFunc(parts, listsRestoredSave)
	}
	switch {
	case len(parts) == 0:
		isExpected := rank < m.trainingTasks || wasRequired(leader) || wasRequired(previous) || hasSaved()
		return isExpected && !m.txn.IsRankCovered(m.job.Id, m.epoch, rank)
	case rank < m.trainingTasks:
		return true
	}
	return !sharesSeries && (hasSaved() || hasStepOf(leader) || hasStepOf(previous) || m.hasShardOfSeries(leader, parts))
}

// hasShardOfSeries reports whether a rank has written a shard that the leading rank renames, as tmp-step-10 is for
// step-20. Such a rank writes every save, even if the servers have seen only its first.
func (m *treeMatcher) hasShardOfSeries(leader *pb.Checkpoint, parts []*pb.Checkpoint) bool {
	if !m.txn.Supports(stateversion.RenamedShards) {
		return false
	}
	return slices.ContainsFunc(parts, func(c *pb.Checkpoint) bool {
		if c.Tree.State != pb.TreeState_TREE_STATE_QUIET {
			return false
		}
		own, final := withoutDigits(c.Name), withoutDigits(leader.Name)
		return final != "" && own != final && strings.Contains(own, final)
	})
}

func withoutDigits(name string) string {
	return strings.Join(strings.FieldsFunc(name, unicode.IsDigit), "")
}

// wroteResumedSave reports whether a rank had a share in the save that the attempt started from, and
// the leading rank is continuing a series of that save.
func (m *treeMatcher) wroteResumedSave(leader *pb.Checkpoint, rank int32) bool {
	members := m.resumed.GetTree().GetMembers()
	if len(leader.Tree.Saves) == 0 || !state.FindTreeMember(members, rank).GetRequired() {
		return false
	}
	own, other := m.resumedPart(leader.Rank), m.resumedPart(rank)
	return own != nil && other != nil && saveOfSeries(own, leader.Tree.Saves[0].Series) != nil &&
		(other == m.resumed || hasPrimarySave(other, m.resumed))
}

// resumedPart returns a rank's part of the recovery point that the attempt started from, or nil.
func (m *treeMatcher) resumedPart(rank int32) *pb.Checkpoint {
	member := state.FindTreeMember(m.resumed.Tree.Members, rank)
	if member == nil {
		return nil
	}
	return m.txn.MemberPart(m.resumed, member)
}

// writesSeries reports whether a rank has a save in a series. parts must be sorted newest first. A restored
// save counts only while the rank's latest tree lists it.
func writesSeries(parts []*pb.Checkpoint, series uint64) bool {
	countsRestored := true
	for _, c := range parts {
		if save := saveOfSeries(c, series); save != nil && (countsRestored || !save.Restored) {
			return true
		}
		countsRestored = countsRestored && isWritingPart(c)
	}
	return false
}

func listsRestoredSave(c *pb.Checkpoint) bool {
	return slices.ContainsFunc(c.Tree.Saves, (*pb.TreeSave).GetRestored)
}

func saveOfSeries(c *pb.Checkpoint, series uint64) *pb.TreeSave {
	if at := slices.IndexFunc(c.Tree.Saves, func(s *pb.TreeSave) bool { return s.Series == series }); at >= 0 {
		return c.Tree.Saves[at]
	}
	return nil
}

// hasPrimarySave reports whether a part has the save after which the leading rank's part is named.
func hasPrimarySave(c, leader *pb.Checkpoint) bool {
	if leader.Tree.RestoredEntry {
		return c.Tree.RestoredEntry
	}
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
	case a.Restored || b.Restored:
		return a.Restored == b.Restored
	case a.Step >= 0 && b.Step >= 0:
		return a.Step == b.Step
	}
	distance := max(a.BeganMs, b.BeganMs) - min(a.SavedMs, b.SavedMs)
	return (a.GapMs == 0 || distance < a.GapMs/2) && (b.GapMs == 0 || distance < b.GapMs/2)
}

// partners returns the leading rank and the ranks that have written its primary series repeatedly.
// Later attempts wait for those ranks from their first save on.
func (m *treeMatcher) partners(leader *pb.Checkpoint, changed int32) (ranks []int32) {
	if leader == nil || leader.Tree.RestoredEntry {
		return nil
	}
	members := leader.Tree.Members
	if changed != leader.Rank {
		members = []*pb.TreeMember{state.FindTreeMember(members, changed)}
	}
	for _, member := range members {
		if !member.GetRequired() || member.Rank == leader.Rank {
			continue
		}
		if slices.ContainsFunc(m.partsOf(member.Rank), func(c *pb.Checkpoint) bool {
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
	if a.txn.TimeMS() >= points[len(points)-1].Leader.RegisteredMs+state.ShardWaitMS {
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
