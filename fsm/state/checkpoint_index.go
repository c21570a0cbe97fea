package state

import (
	"cmp"
	"encoding/binary"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file indexes the checkpoint records by job and by rank, so that the state machine can record a
// shard without reading the shards of the other ranks. step_summary.go has the counters of each step.

// checkpointTotals counts the checkpoint records of one job.
type checkpointTotals struct {
	records   int32
	trees     int32 // records that are parts of a tree
	fallbacks int32 // records with a fallback level
	repeated  int32 // tree parts that repeat the epoch, rank and revision of another part
}

func (n *checkpointTotals) add(c *pb.Checkpoint, by int32) {
	if c == nil {
		return
	}
	n.records += by
	if c.Tree != nil {
		n.trees += by
	}
	if c.FallbackLevel > 0 {
		n.fallbacks += by
	}
}

func revisionKey(jobID string, epoch uint64, rank int32, revision uint32) []byte {
	return binary.BigEndian.AppendUint32(taskKey(jobID, epoch, rank), ^revision)
}

// rankPartKey returns a key that sorts the parts of an attempt by rank, and then newest first.
func rankPartKey(c *pb.Checkpoint) []byte {
	return binary.BigEndian.AppendUint64(revisionKey(c.JobId, c.Epoch, c.Rank, c.Revision), ^uint64(c.Step))
}

// finishedPartKey returns a key that sorts the parts of an attempt by fallback level, and then by rank.
func finishedPartKey(c *pb.Checkpoint) []byte {
	key := binary.BigEndian.AppendUint32(attemptKey(c.JobId, c.Epoch), c.FallbackLevel)
	key = binary.BigEndian.AppendUint32(key, uint32(c.Rank))
	key = binary.BigEndian.AppendUint32(key, c.Revision)
	return binary.BigEndian.AppendUint64(key, uint64(c.Step))
}

// indexCheckpoint updates the indexes after the checkpoint table has replaced old with c under key.
// old is nil for a new record, and c is nil for a deleted record.
func (t *Txn) indexCheckpoint(key []byte, old, c *pb.Checkpoint) {
	t.indexHolders(key, old, c)
	jobKey := []byte(cmp.Or(c, old).JobId)
	before, _ := t.checkpointTotals.Get(jobKey)
	totals := before
	totals.add(old, -1)
	totals.add(c, 1)

	oldEntry, oldPart := splitByKind(old)
	entry, part := splitByKind(c)
	if oldEntry != nil || entry != nil {
		t.summarizeEntry(key, oldEntry, entry)
	}
	if oldPart != nil || part != nil {
		totals.repeated += t.indexTreePart(oldPart, part)
	}

	if totals.records == 0 {
		t.checkpointTotals.Remove(jobKey)
	} else if totals != before {
		t.checkpointTotals.Put(jobKey, totals)
	}
	if !isSameReport(old, c) {
		t.matchProgress.Remove(jobKey)
	}
}

// splitByKind returns c as a single entry or as a tree part. The other result is nil.
func splitByKind(c *pb.Checkpoint) (entry, part *pb.Checkpoint) {
	if c.GetTree() == nil {
		return c, nil
	}
	return nil, c
}

// isSameReport reports whether two records of one key have the same tree, level and times. That is the
// case after a change of the holders or the fault.
func isSameReport(a, b *pb.Checkpoint) bool {
	if a == nil || b == nil {
		return false
	}
	hasSameTimes := a.SavedMs == b.SavedMs && a.RegisteredMs == b.RegisteredMs
	return hasSameTimes && a.Tree == b.Tree && a.FallbackLevel == b.FallbackLevel
}

func (t *Txn) indexHolders(key []byte, old, c *pb.Checkpoint) {
	for _, id := range old.GetNodeIds() {
		if !slices.Contains(c.GetNodeIds(), id) {
			t.nodeCheckpoints.Remove(nodeCheckpointKey(id, key))
		}
	}
	for _, id := range c.GetNodeIds() {
		t.nodeCheckpoints.Put(nodeCheckpointKey(id, key), c)
	}
}

// indexTreePart replaces the part old with c in the indexes of trees. One of the parts may be nil. It
// returns the change in the number of repeated parts.
func (t *Txn) indexTreePart(old, c *pb.Checkpoint) (repeated int32) {
	id := cmp.Or(c, old)
	listedAs := &pb.TreeMember{Rank: id.Rank, Revision: id.Revision}
	before := t.MemberPart(id, listedAs)
	if c != nil {
		t.rankParts.Put(rankPartKey(id), c)
	} else {
		t.rankParts.Remove(rankPartKey(id))
	}
	after := t.MemberPart(id, listedAs)
	t.summarizePart(old, c, before, after)

	if !isSameReport(old, c) {
		if old.GetTree().GetState() == pb.TreeState_TREE_STATE_FINISHED {
			t.finishedParts.Remove(finishedPartKey(old))
		}
		if c.GetTree().GetState() == pb.TreeState_TREE_STATE_FINISHED {
			t.finishedParts.Put(finishedPartKey(c), c.Rank)
		}
		if !slices.Equal(old.GetTree().GetCoveredRanks(), c.GetTree().GetCoveredRanks()) {
			t.countCoveredRanks(c, 1)
			t.countCoveredRanks(old, -1)
		}
	}
	switch {
	case old == nil && before != nil:
		return 1
	case c == nil && after != nil:
		return -1
	}
	return 0
}

func (t *Txn) countCoveredRanks(c *pb.Checkpoint, by int32) {
	for _, rank := range c.GetTree().GetCoveredRanks() {
		key := taskKey(c.JobId, c.Epoch, rank)
		if n, _ := t.coveredRanks.Get(key); n+by == 0 {
			t.coveredRanks.Remove(key)
		} else {
			t.coveredRanks.Put(key, n+by)
		}
	}
}

// CheckpointCount returns the number of checkpoint records of a job.
func (t *Txn) CheckpointCount(jobID string) int {
	totals, _ := t.checkpointTotals.Get([]byte(jobID))
	return int(totals.records)
}

// HasRepeatedRevisions reports whether a rank of a job has used one revision for several steps.
func (t *Txn) HasRepeatedRevisions(jobID string) bool {
	totals, _ := t.checkpointTotals.Get([]byte(jobID))
	return totals.repeated > 0
}

// FirstCheckpoint returns the first record of an attempt, in key order, that satisfies test, or nil.
func (t *Txn) FirstCheckpoint(jobID string, epoch uint64, test func(*pb.Checkpoint) bool) *pb.Checkpoint {
	for c := range t.checkpoints.recordsWithPrefix(attemptKey(jobID, epoch)) {
		if test(c) {
			return c
		}
	}
	return nil
}

// TreeParts returns the tree parts of an attempt, sorted by rank and then newest first.
func (t *Txn) TreeParts(jobID string, epoch uint64) (parts []*pb.Checkpoint) {
	if !t.HasRepeatedRevisions(jobID) {
		return t.rankParts.ValuesWithPrefix(attemptKey(jobID, epoch), -1)
	}
	// The order of repeated revisions affects the state hash. It is the order that this unstable sort
	// gives to the whole list.
	for c := range t.checkpoints.recordsWithPrefix(attemptKey(jobID, epoch)) {
		if c.Tree != nil {
			parts = append(parts, c)
		}
	}
	slices.SortFunc(parts, func(a, b *pb.Checkpoint) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank), cmp.Compare(b.Revision, a.Revision))
	})
	return parts
}

// RankParts returns the tree parts of one rank of an attempt, newest first. Repeated revisions can have
// another order than in TreeParts.
func (t *Txn) RankParts(jobID string, epoch uint64, rank int32) []*pb.Checkpoint {
	return t.rankParts.ValuesWithPrefix(taskKey(jobID, epoch, rank), -1)
}

// MemberPart returns the part that a member of leader's recovery point names, or nil.
func (t *Txn) MemberPart(leader *pb.Checkpoint, m *pb.TreeMember) *pb.Checkpoint {
	return t.checkpointView().memberPart(leader, m)
}

// FirstFinishedRank returns the lowest rank among the finished parts of an attempt that have the lowest
// fallback level. It returns -1 if no part is finished.
func (t *Txn) FirstFinishedRank(jobID string, epoch uint64) int32 {
	for _, rank := range t.finishedParts.Root().WithPrefix(attemptKey(jobID, epoch)) {
		return rank
	}
	return -1
}

// IsRankCovered reports whether a part of an attempt lists a rank in CoveredRanks.
func (t *Txn) IsRankCovered(jobID string, epoch uint64, rank int32) bool {
	_, isCovered := t.coveredRanks.Get(taskKey(jobID, epoch, rank))
	return isCovered
}
