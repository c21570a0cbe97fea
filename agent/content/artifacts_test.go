package content

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// TestNodeKeepsArtifactReplicaWhileServersRequireIt follows a task's output as it becomes an artifact version, then a
// surplus replica, then a required replica again, and finally goes missing.
func TestNodeKeepsArtifactReplicaWhileServersRequireIt(t *testing.T) {
	r := newManagerHarness(t)
	v := r.manager
	left := checkpoint.Key{Artifact: "model", Job: "j-1", Epoch: 1}
	c := addCheckpointToManager(t, v, left, "weights")
	d := checkpoint.Digest(c.ManifestSha256)
	ref, _ := v.Store.Ref(left)
	v.ReportOutput(ref, "best", nil)
	if said := r.takeReports(); len(said) != 1 || said[0].Tag != "best" || said[0].Checkpoint.Artifact != "model" || said[0].Checkpoint.JobId != "j-1" {
		t.Fatalf("the node reported %v, want 1 report of artifact model with tag best from job j-1", said)
	}
	version := checkpoint.Key{Artifact: "model", Epoch: 7}
	holding := func(surplus bool) *pb.Holdings {
		return &pb.Holdings{Holdings: []*pb.Holding{{Held: true, Spare: surplus, Checkpoint: &pb.Checkpoint{Artifact: "model", Epoch: 7, Name: "s.pt", ManifestSha256: d[:]}}}}
	}
	checkArtifact := func(what string, named bool, reports int) {
		t.Helper()
		v.fetchMissingHoldings(t.Context())
		if _, present := v.Store.Ref(version); present != named || !v.Store.Has(d) {
			t.Errorf("%s: the artifact has a reference = %v and content = %v, want %v and true", what, present, v.Store.Has(d), named)
		}
		if said := r.takeReports(); len(said) != reports {
			t.Errorf("%s: the node reported %v, want %d reports", what, said, reports)
		}
	}
	v.SetWantedHoldings(holding(false))
	checkArtifact("as a version", true, 0)
	if _, present := v.Store.Ref(left); present {
		t.Error("the store still has the task's reference to the artifact, want it dropped")
	}
	v.SetWantedHoldings(holding(true))
	checkArtifact("surplus", false, 0)
	v.SetWantedHoldings(holding(false))
	checkArtifact("wanted again", true, 0)
	v.SetWantedHoldings(holding(true))
	v.fetchMissingHoldings(t.Context())
	v.Store.Store.RemoveIfUnpinned(d)
	v.fetchMissingHoldings(t.Context())
	if said := r.takeReports(); len(said) != 1 || !said[0].Lost || said[0].Checkpoint.Epoch != 7 {
		t.Errorf("the node reported %v after the eviction, want 1 loss of version 7", said)
	}
}

// TestJobInputIsFetchedFromPeerNode fetches an input from another node and stages it in a directory
// that does not exist yet.
func TestJobInputIsFetchedFromPeerNode(t *testing.T) {
	r := newManagerHarness(t)
	other, c := newPeerWithCheckpoint(t, checkpoint.Key{Artifact: "data", Epoch: 1}, "words")
	r.others["n-other"] = other
	a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0"}, Inputs: []*pb.AssignedInput{{Path: "a/b", Name: "data@1", Content: &pb.Holding{Checkpoint: c, Sources: checkpointSources("n-other")}}}}
	if err := r.manager.site.MakeTaskDir("j-1.e1.r0"); err != nil {
		t.Fatal(err)
	}
	dir, err := r.manager.StageInputs(t.Context(), a, &exec.Spec{})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "a/b/s.pt")); err != nil || string(got) != "words" {
		t.Errorf("the staged input contains %q (error %v), want \"words\"", got, err)
	}
	a.Inputs[0].Content = &pb.Holding{Checkpoint: &pb.Checkpoint{ManifestSha256: make([]byte, 32)}}
	if _, err := r.manager.StageInputs(t.Context(), a, &exec.Spec{}); err == nil {
		t.Error("StageInputs() succeeded for content that no node has, want an error")
	}
}
