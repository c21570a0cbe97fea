package fsm

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// restoredTalk returns a state machine in generation 2 whose state is the result of lines.
func restoredTalk(t *testing.T, lines ...string) *talk {
	k := newTalk(t)
	for _, line := range append([]string{"init c-1", "node n-a cpu=4000", "node n-b cpu=4000"}, lines...) {
		k.line(line)
	}
	k.index++
	txn := state.Begin(k.fsm.State(), k.index, k.timeMS)
	meta := proto.CloneOf(txn.Cluster())
	meta.Generation = 2
	txn.PutCluster(meta)
	k.fsm.publish(txn.Commit())
	return k
}

func TestClusterRestoredFromBackupAdoptsCheckpointsOnNodes(t *testing.T) {
	k := restoredTalk(t, "submit train cpu=1000 keep=2", "plan train-1 1 n-a", "save n-a train-1.e1.r0 3")
	k.line("report n-a LOST train-1.e1.r0")
	k.line("save n-b train-1.e3.r0 20")
	k.line("plan train-1 2000001 n-a")
	if at := k.fsm.State().Attempt("train-1", 2000001).GetResume(); at.GetEpoch() != 3 || at.GetStep() != 20 {
		t.Errorf("the first attempt after the restore resumes from %v", at)
	}
	if answer := k.line("save n-b train-1.e3.r0 21"); answer == "ok\n" {
		t.Error("a replaced attempt added a checkpoint")
	}
}

func TestClusterRestoredFromBackupAdoptsArtifactsOnNodes(t *testing.T) {
	k := restoredTalk(t)
	hold := func(name string, version uint64, content byte, from *pb.ArtifactProvenance) (refused bool) {
		digest := [32]byte{content}
		return k.apply([]*pb.Command{{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{NodeId: "n-a", Artifact: name, Version: version,
			ManifestSha256: digest[:], Content: &pb.ArtifactVersion{ContentName: "w"}, Provenance: from}}}}) != "ok\n"
	}
	ann := &pb.ArtifactProvenance{Generation: 1, Owner: "ann", Queue: "vision", User: "ann"}
	if hold("model", 4, 1, ann) {
		t.Fatal("the version was refused")
	}
	if a := k.fsm.State().Artifact("model"); a.GetOwner() != "ann" || a.GetQueue() != "vision" || a.GetNewest() != 4 {
		t.Errorf("the adopted artifact is %v", a)
	}
	for why, refused := range map[string]bool{
		"a used number":    hold("model", 4, 2, ann),
		"another owner":    hold("model", 5, 2, &pb.ArtifactProvenance{Generation: 1, Owner: "bob", Queue: "vision"}),
		"another queue":    hold("model", 5, 2, &pb.ArtifactProvenance{Generation: 1, Owner: "ann", Queue: "speech"}),
		"an unknown owner": hold("other", 1, 2, nil),
	} {
		if !refused {
			t.Errorf("a version with %s was not refused", why)
		}
	}
	if hold("removed", 1, 2, &pb.ArtifactProvenance{Generation: 2}) || k.fsm.State().Artifact("removed") != nil {
		t.Error("a version that this generation removed was refused or adopted")
	}
	k.apply([]*pb.Command{{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-a", User: "ann",
		Version: &pb.ArtifactVersion{Artifact: "model", ManifestSha256: make([]byte, 32), ContentName: "w"}}}}})
	if got := k.fsm.State().Artifact("model").GetNewest(); got != 2000001 {
		t.Errorf("the first version after the restore has the number %d", got)
	}
}

func TestRestoredClusterDoesNotReuseCronRunIDs(t *testing.T) {
	k := restoredTalk(t, "submit nightly cpu=100 cron=0_2_*_*_*")
	k.timeMS = 5000
	k.apply([]*pb.Command{{Op: &pb.Command_FireCron{FireCron: &pb.FireCron{JobId: "nightly-1", DueMs: 5000}}}})
	if k.fsm.State().Job("nightly-1_2000001") == nil {
		t.Error("the first run after the restore does not have a new number")
	}
}

func TestEventsCountAttemptsAcrossGenerations(t *testing.T) {
	k := restoredTalk(t, "submit train cpu=1000", "plan train-1 1 n-a")
	k.line("report n-a LOST train-1.e1.r0")
	k.line("submit fresh cpu=1000")
	k.line("plan train-1 2000001 n-a")
	k.line("plan fresh-2000001 2000001 n-b")
	for id, want := range map[string]string{"train-1": "attempt 2 was placed", "fresh-2000001": "attempt 1 was placed"} {
		last := ""
		for _, e := range k.fsm.State().JobEvents(id) {
			last = e.Message
		}
		if !strings.HasPrefix(last, want) {
			t.Errorf("last event of %s = %q, want %q", id, last, want)
		}
	}
}
