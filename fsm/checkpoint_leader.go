package fsm

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file decides when another rank takes the lead in an attempt. The recovery points of the earlier
// leading rank then disappear.

// delayChangeOfLeader keeps the current leading rank while the change would replace a complete recovery
// point with only partial ones.
func (m *treeMatcher) delayChangeOfLeader() {
	if m.leader < 0 {
		return
	}
	points := m.txn.LeadingParts(m.job.Id, m.epoch)
	if len(points) == 0 || points[0].Rank == m.leader {
		return
	}
	isIndependent := func(point *pb.Checkpoint) bool { return m.isCompleteWithRestoredPart(point, m.leader) }
	if slices.ContainsFunc(points, isIndependent) && !m.hasCompleteSave(m.leader) {
		m.leader = points[0].Rank
	}
}

// isCompleteWithRestoredPart reports whether a recovery point is complete, and rank has only restored files in it.
func (m *treeMatcher) isCompleteWithRestoredPart(point *pb.Checkpoint, rank int32) bool {
	member := state.FindTreeMember(point.Tree.Members, rank)
	if member == nil || point.Fault != "" || slices.ContainsFunc(point.Tree.Members, isMissingMember) {
		return false
	}
	if !isSameMember(member, m.matchRank(point, nil, rank)) {
		return false // the rank's new part has changed the recovery point
	}
	return m.txn.MemberPart(point, member).GetTree().GetRestoredEntry()
}

// hasCompleteSave reports whether rank would lead a complete recovery point.
func (m *treeMatcher) hasCompleteSave(rank int32) bool {
	var previous *pb.Checkpoint
	for _, c := range slices.Backward(m.partsOf(rank)) {
		if !state.IsFinishedPart(c) {
			continue
		}
		if !m.lacksRank(c, previous) {
			return true
		}
		previous = c
	}
	return false
}

func (m *treeMatcher) lacksRank(leader, previous *pb.Checkpoint) bool {
	for rank := range m.world {
		if rank != leader.Rank && isMissingMember(m.matchRank(leader, previous, rank)) {
			return true
		}
	}
	return false
}

// isMissingMember reports whether a recovery point waits for a member's part. member may be nil.
func isMissingMember(member *pb.TreeMember) bool {
	return member.GetRequired() && member.Revision == 0
}
