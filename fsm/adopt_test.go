package fsm

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// newRestoredScenario returns a state machine in generation 2 whose state is the result of lines.
func newRestoredScenario(t *testing.T, lines ...string) *scenario {
	k := newScenario(t)
	for _, line := range append([]string{"init c-1", "node n-a cpu=4000", "node n-b cpu=4000"}, lines...) {
		k.runLine(line)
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
	k := newRestoredScenario(t, "submit train cpu=1000 keep=2", "plan train-1 1 n-a", "save n-a train-1.e1.r0 3")
	k.runLine("report n-a LOST train-1.e1.r0")
	k.runLine("save n-b train-1.e3.r0 20")
	k.runLine("plan train-1 2000001 n-a")
	if at := k.fsm.State().Attempt("train-1", 2000001).GetResume(); at.GetEpoch() != 3 || at.GetStep() != 20 {
		t.Errorf("the first attempt after the restore resumes from %v, want epoch 3, step 20", at)
	}
	if answer := k.runLine("save n-b train-1.e3.r0 21"); answer == "ok\n" {
		t.Error("saving a checkpoint for a replaced attempt returned ok, want an error")
	}
}

func TestClusterRestoredFromBackupAdoptsArtifactsOnNodes(t *testing.T) {
	k := newRestoredScenario(t)
	hold := func(name string, version uint64, content byte, from *pb.ArtifactProvenance) (refused bool) {
		digest := [32]byte{content}
		return k.applyCommands([]*pb.Command{{Op: &pb.Command_HoldArtifact{HoldArtifact: &pb.HoldArtifact{NodeId: "n-a", Artifact: name, Version: version,
			ManifestSha256: digest[:], Content: &pb.ArtifactVersion{ContentName: "w"}, Provenance: from}}}}) != "ok\n"
	}
	ann := &pb.ArtifactProvenance{Generation: 1, Owner: "ann", Queue: "vision", User: "ann"}
	if hold("model", 4, 1, ann) {
		t.Fatal("the report of stored artifact version model@4 was rejected, want it adopted")
	}
	if a := k.fsm.State().Artifact("model"); a.GetOwner() != "ann" || a.GetQueue() != "vision" || a.GetNewest() != 4 {
		t.Errorf("Artifact(model) after adoption = %v, want owner ann, queue vision and newest version 4", a)
	}
	for why, refused := range map[string]bool{
		"a used number":    hold("model", 4, 2, ann),
		"another owner":    hold("model", 5, 2, &pb.ArtifactProvenance{Generation: 1, Owner: "bob", Queue: "vision"}),
		"another queue":    hold("model", 5, 2, &pb.ArtifactProvenance{Generation: 1, Owner: "ann", Queue: "speech"}),
		"an unknown owner": hold("other", 1, 2, nil),
	} {
		if !refused {
			t.Errorf("the report of a stored artifact version with %s was accepted, want it rejected", why)
		}
	}
	if hold("removed", 1, 2, &pb.ArtifactProvenance{Generation: 2}) || k.fsm.State().Artifact("removed") != nil {
		t.Error("the report of an artifact version that this generation removed was rejected or adopted, want it ignored")
	}
	k.applyCommands([]*pb.Command{{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-a", User: "ann",
		Version: &pb.ArtifactVersion{Artifact: "model", ManifestSha256: make([]byte, 32), ContentName: "w"}}}}})
	if got := k.fsm.State().Artifact("model").GetNewest(); got != 2000001 {
		t.Errorf("the first artifact version after the restore has number %d, want 2000001", got)
	}
}

func TestAdoptedVersionDoesNotRestartNumbersOfDeletedArtifact(t *testing.T) {
	k := newRestoredScenario(t)
	k.runLine("publish n-a model new user=ann")
	k.runLine("unpublish model all=1 user=ann")
	hold := &pb.HoldArtifact{NodeId: "n-b", Artifact: "model", Version: 4, ManifestSha256: contentDigest("old"),
		Content: &pb.ArtifactVersion{ContentName: "w"}, Provenance: &pb.ArtifactProvenance{Generation: 1, Owner: "ann", User: "ann"}}
	k.applyCommands([]*pb.Command{{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}}})
	k.runLine("publish n-a model newer user=ann")
	var got []uint64
	for v := range k.fsm.State().ArtifactVersions("model") {
		got = append(got, v.Version)
	}
	if want := []uint64{4, 2000002}; !slices.Equal(got, want) {
		t.Errorf("ArtifactVersions(model) has the numbers %d, want %d", got, want)
	}
}

func TestRestoredClusterDoesNotReuseCronRunIDs(t *testing.T) {
	k := newRestoredScenario(t, "submit nightly cpu=100 cron=0_2_*_*_*")
	k.timeMS = 5000
	k.applyCommands([]*pb.Command{{Op: &pb.Command_FireCron{FireCron: &pb.FireCron{JobId: "nightly-1", DueMs: 5000}}}})
	if k.fsm.State().Job("nightly-1_2000001") == nil {
		t.Error("Job(nightly-1_2000001) = nil, want the first cron run after the restore to have this new ID")
	}
}

func TestEventsCountAttemptsAcrossGenerations(t *testing.T) {
	k := newRestoredScenario(t, "submit train cpu=1000", "plan train-1 1 n-a")
	k.runLine("report n-a LOST train-1.e1.r0")
	k.runLine("submit fresh cpu=1000")
	k.runLine("plan train-1 2000001 n-a")
	k.runLine("plan fresh-2000001 2000001 n-b")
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
