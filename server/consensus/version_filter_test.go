package consensus

import (
	"context"
	"strings"
	"testing"

	"llmos/fsm"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// TestOldestStateVersionAcceptsCommandsOfItsRelease checks that a cluster at the baseline state
// version accepts the commands of that release, and also RaiseVersion.
func TestOldestStateVersionAcceptsCommandsOfItsRelease(t *testing.T) {
	s, p := newTestProposer(t)
	s.version.Store(stateversion.FirstRelease)
	for _, command := range []*pb.Command{
		stopJobCommand("a-1"),
		{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: &pb.JobSpec{Name: "a"}}}},
		{Op: &pb.Command_RaiseVersion{RaiseVersion: &pb.RaiseVersion{Version: fsm.StateVersion}}},
	} {
		if _, err := p.Propose(context.Background(), command); err != nil {
			t.Errorf("Propose(%T) at the oldest state version failed: %v", command.Op, err)
		}
	}
	if len(s.entries) != 3 {
		t.Errorf("Raft received %d entries, want 3", len(s.entries))
	}
}

// TestOldStateVersionRejectsNewArrayJobFields checks that a cluster at state version 5 rejects
// newer array job fields with an error that names the field, and proposes nothing.
func TestOldStateVersionRejectsNewArrayJobFields(t *testing.T) {
	for want, spec := range map[string]*pb.JobSpec{
		"array.indices requires state version 6": {Name: "a", Array: &pb.ArraySpec{Count: 2, Indices: "3,7"}},
		"after.each requires state version 6":    {Name: "a", After: []*pb.Dependency{{Job: "b", Each: true}}},
	} {
		s, p := newTestProposer(t)
		s.version.Store(stateversion.FirstRelease)
		_, err := p.Propose(context.Background(), &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec}}})
		if err == nil || !strings.HasPrefix(err.Error(), want) || len(s.entries) > 0 {
			t.Errorf("Propose() returned %v and wrote %d entries, want no entries and an error that starts with %q", err, len(s.entries), want)
		}
	}
}

func TestOutputOfNewerAgentLosesItsNewerFields(t *testing.T) {
	publish := &pb.PublishArtifact{Version: &pb.ArtifactVersion{JobId: "a-1", FilesSha256: []byte("sum")}}
	got, err := filterByVersion([]*pb.Command{{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}}}, stateversion.FilesSums-1)
	if err != nil || got[0].GetPublishArtifact().GetVersion().GetFilesSha256() != nil {
		t.Errorf("filterByVersion() = %v, %v; want the command without files_sha256", got, err)
	}
}
