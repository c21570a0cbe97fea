package state

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file changes the member lists of recovery points. A list is as long as the gang, so a transaction
// copies each list once, and then edits its own copy.

// SetTreeMember replaces the member of a rank in the recovery point that the stored part leader leads. A
// nil member removes the rank. rank must not be the leading rank.
//
// SetTreeMember returns the stored part. A later call in the same transaction changes the Tree of that part
// in place, so a caller that stores the Tree under another key must copy the members.
func (t *Txn) SetTreeMember(leader *pb.Checkpoint, rank int32, member *pb.TreeMember) *pb.Checkpoint {
	key := summaryKey(leader)
	s, _ := t.stepSummaries.Get(key)
	if !t.ownedTrees[leader.Tree] {
		leader = t.copyMembers(leader)
		s.main = leader
	}
	tree := leader.Tree
	old := FindTreeMember(tree.Members, rank)
	replaceMember(tree, rank, member)
	t.journal.Record(func() { replaceMember(tree, rank, old) })
	if member != nil {
		s.add(t.MemberPart(leader, member), member.Required)
	}
	if old != nil {
		s.remove(t.MemberPart(leader, old), old.Required)
	}
	t.putTreeSummary(s)
	t.matchProgress.Remove([]byte(leader.JobId))
	t.markJobChanged(leader.JobId)
	return leader
}

// copyMembers replaces a leading part with an equal part whose member list the transaction owns. The caller
// must update the part's summary.
func (t *Txn) copyMembers(old *pb.Checkpoint) *pb.Checkpoint {
	c := CopyCheckpoint(old)
	c.Tree = CopyCheckpointTree(old.Tree)
	c.Tree.Members = slices.Clone(old.Tree.Members)
	key := checkpointKey(c)
	t.checkpoints.putRecord(key, c)
	t.indexHolders(key, old, c)
	t.rankParts.Put(rankPartKey(c), c)
	if t.ownedTrees == nil {
		t.ownedTrees = map[*pb.CheckpointTree]bool{}
	}
	t.ownedTrees[c.Tree] = true
	return c
}

func replaceMember(tree *pb.CheckpointTree, rank int32, member *pb.TreeMember) {
	at, found := searchMembers(tree.Members, rank)
	switch {
	case found && member != nil:
		tree.Members[at] = member
	case found:
		tree.Members = slices.Delete(tree.Members, at, at+1)
	case member != nil:
		tree.Members = slices.Insert(tree.Members, at, member)
	}
}

// MatchProgress records that matching the ranks of an attempt with its recovery points again would change
// only the members of StaleRanks. It is a cache: a state without the record computes the same members. Every
// change to the job's checkpoints deletes the record, except for a change of holders or faults.
type MatchProgress struct {
	Spec       *pb.JobSpec // the spec that the ranks were matched under
	Epoch      uint64
	StaleRanks []int32
}

// MatchProgress returns the record of a job, or nil. The caller must not modify the record.
func (t *Txn) MatchProgress(jobID string) *MatchProgress {
	p, _ := t.matchProgress.Get([]byte(jobID))
	return p
}

// PutMatchProgress stores the record of a job.
func (t *Txn) PutMatchProgress(jobID string, p *MatchProgress) { t.matchProgress.Put([]byte(jobID), p) }
