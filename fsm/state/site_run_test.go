package state

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestSiteWaitsForSnapshotWhileAnotherSiteHasTheWeights(t *testing.T) {
	const snapshotPart, contributionPart = 1, 3
	for _, c := range []struct {
		name            string
		change          func(*pb.Site)
		losesLastRound  bool
		expectsSnapshot bool
	}{
		{"member between two rounds", func(*pb.Site) {}, false, true},
		{"member that cannot apply the last round", func(*pb.Site) {}, true, false},
		{"joined", func(s *pb.Site) { s.Contribution = &pb.SiteUpload{} }, true, true},
		{"joined and discarded", func(s *pb.Site) { s.JoinedMs = 200 }, true, true},
		{"left out", func(s *pb.Site) { s.MemberRound = 0 }, false, false},
		{"restarted processes", func(s *pb.Site) { s.Session = "" }, false, false},
		{"ended attempt", func(s *pb.Site) { s.Epoch = 2 }, false, false},
	} {
		other := &pb.Site{Index: 1, JobId: "a-1_1", Epoch: 1, Session: "s", Awaited: true, MemberRound: 1}
		c.change(other)
		run := &pb.SiteRun{
			Artifact:    "rounds",
			Settings:    &pb.SiteSettings{Parts: 1},
			ClosedRound: 1,
			Snapshots:   []*pb.SiteUpload{{FirstVersion: snapshotPart}},
			Rounds:      []*pb.ClosedRound{{Number: 1, ClosedMs: 100, Contributions: []*pb.SiteUpload{{FirstVersion: contributionPart}}}},
			Sites:       []*pb.Site{other},
		}
		part := &pb.ArtifactVersion{Artifact: "rounds", Version: contributionPart}
		if !c.losesLastRound {
			part.NodeIds = []string{"n-a"}
		}
		attempt := &pb.Attempt{JobId: "a-1_1", Epoch: 1, State: pb.AttemptState_ATTEMPT_STATE_LIVE}
		r := NewRestorer()
		for _, record := range []*pb.SnapshotRecord{
			{Record: &pb.SnapshotRecord_Attempt{Attempt: attempt}},
			{Record: &pb.SnapshotRecord_Artifact{Artifact: &pb.Artifact{Name: "rounds"}}},
			{Record: &pb.SnapshotRecord_ArtifactVersion{ArtifactVersion: part}},
		} {
			if err := r.Add(record); err != nil {
				t.Fatal(err)
			}
		}
		if got := r.Finish(1, 1000).CanReplaceLostPart(run, 0, snapshotPart); got != c.expectsSnapshot {
			t.Errorf("%s: CanReplaceLostPart() = %t, want %t", c.name, got, c.expectsSnapshot)
		}
	}
}
