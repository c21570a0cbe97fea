package rounds

import (
	"bytes"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// This file applies the leader's decisions.

// keptSnapshots is the number of snapshots that a run keeps.
const keptSnapshots = 2

// Advance applies a command to a record that Edit has returned. It rejects a command that a site's request
// or an earlier command has outdated.
func Advance(run *pb.SiteRun, c *pb.AdvanceRun, nowMS int64) *pb.Fault {
	outdated := newFault(pb.ErrorKind_ERROR_KIND_OUTDATED, "", "the rounds of %s have changed", run.JobId)
	next := run.NextSnapshot
	switch {
	case c.KeepSnapshot == 0 && c.DropSnapshot == 0:
	case c.KeepSnapshot == next.GetFirstVersion() && IsComplete(next):
		keepNextSnapshot(run)
	case c.DropSnapshot == next.GetFirstVersion() && next != nil:
		dropNextSnapshot(run)
	default:
		return outdated
	}
	if c.CloseRound == 0 {
		return nil
	}
	var announced []*pb.SiteUpload
	for _, s := range run.Sites {
		if IsComplete(s.Contribution) && slices.Contains(c.Announced, s.Contribution.FirstVersion) {
			announced = append(announced, s.Contribution)
		}
	}
	if c.CloseRound != run.ClosedRound+1 || len(announced) == 0 || len(announced) != len(c.Announced) || !CanClose(run) {
		return outdated
	}
	closeRound(run, announced, nowMS)
	run.NeedsSnapshot = run.NeedsSnapshot || c.NeedsSnapshot
	return nil
}

func dropNextSnapshot(run *pb.SiteRun) {
	run.NextSnapshot = nil
	run.NeedsSnapshot = true
}

func keepNextSnapshot(run *pb.SiteRun) {
	run.Snapshots = append(run.Snapshots, run.NextSnapshot)
	run.Snapshots = run.Snapshots[max(len(run.Snapshots)-keptSnapshots, 0):]
	run.NextSnapshot = nil
	dropRoundsBeforeSnapshots(run)
}

func dropRoundsBeforeSnapshots(run *pb.SiteRun) {
	oldest := run.Snapshots[0].Round
	run.Rounds = slices.DeleteFunc(run.Rounds, func(r *pb.ClosedRound) bool { return r.Number <= oldest })
}

func closeRound(run *pb.SiteRun, announced []*pb.SiteUpload, nowMS int64) {
	weights := agreedWeights(run, announced)
	closed := &pb.ClosedRound{Number: run.ClosedRound + 1, ClosedMs: nowMS}
	for _, s := range run.Sites {
		u := s.Contribution
		isAnnounced := slices.Contains(announced, u)
		if isAnnounced {
			s.WaitedMs += nowMS - u.CompletedMs
			closed.WaitedMs = max(closed.WaitedMs, nowMS-u.CompletedMs)
		}
		switch {
		case !isAnnounced && !s.Awaited:
		case !isAnnounced:
			leaveOut(s, closed, pb.LeftOutReason_LEFT_OUT_REASON_LATE)
		case !bytes.Equal(u.WeightsSha256, weights):
			leaveOut(s, closed, pb.LeftOutReason_LEFT_OUT_REASON_OTHER_WEIGHTS)
			// The members may be the ones that differ from the stored rounds. Their snapshot settles that.
			run.NeedsSnapshot = true
		case u.NotFinite:
			leaveOut(s, closed, pb.LeftOutReason_LEFT_OUT_REASON_NOT_FINITE)
		default:
			closed.Contributions = append(closed.Contributions, u)
			s.MemberRound = closed.Number
			s.MissedRounds = 0
			s.SentBytes += u.SizeBytes
		}
		s.Awaited = isAnnounced
		s.Contribution = nil
	}
	run.ClosedRound = closed.Number
	run.Step += run.Settings.StepsPerRound
	run.Rounds = append(run.Rounds, closed)
}

func leaveOut(s *pb.Site, from *pb.ClosedRound, reason pb.LeftOutReason) {
	s.LeftOutRound = from.Number
	s.LeftOutReason = reason
}

// agreedWeights returns the digest from which a valid contribution starts. Only the sites compute the
// weights. Without a snapshot of the last round, the most common digest wins, and then the lowest site.
func agreedWeights(run *pb.SiteRun, announced []*pb.SiteUpload) (agreed []byte) {
	if snapshot := NewestSnapshot(run); snapshot.Round == run.ClosedRound {
		return snapshot.WeightsSha256
	}
	votes := map[string]int{}
	for _, u := range announced {
		votes[string(u.WeightsSha256)]++
	}
	for _, u := range announced {
		if votes[string(u.WeightsSha256)] > votes[string(agreed)] {
			agreed = u.WeightsSha256
		}
	}
	return agreed
}
