package content

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// TestNodeKeepsArtifactReplicaWhileServersRequireIt follows a task's output as it becomes an artifact version, then a
// surplus replica, then a required replica again, and finally goes missing.
func TestNodeKeepsArtifactReplicaWhileServersRequireIt(t *testing.T) {
	r := newRig(t)
	v := r.vault
	left := checkpoint.Key{Artifact: "model", Job: "j-1", Epoch: 1}
	c := saveIn(t, v, left, "weights")
	d := checkpoint.Digest(c.ManifestSha256)
	ref, _ := v.Store.Ref(left)
	v.reportOutput(ref, "best", nil)
	if said := r.said(); len(said) != 1 || said[0].Tag != "best" || said[0].Checkpoint.Artifact != "model" || said[0].Checkpoint.JobId != "j-1" {
		t.Fatalf("reported: %v", said)
	}
	version := checkpoint.Key{Artifact: "model", Epoch: 7}
	holding := func(spare bool) *pb.Holdings {
		return &pb.Holdings{Holdings: []*pb.Holding{{Held: true, Spare: spare, Checkpoint: &pb.Checkpoint{Artifact: "model", Epoch: 7, Name: "s.pt", ManifestSha256: d[:]}}}}
	}
	see := func(what string, named bool, reports int) {
		t.Helper()
		v.fetchMissingHoldings(t.Context())
		if _, present := v.Store.Ref(version); present != named || !v.Store.Has(d) {
			t.Errorf("%s: named %v, there %v", what, present, v.Store.Has(d))
		}
		if said := r.said(); len(said) != reports {
			t.Errorf("%s: reported %v", what, said)
		}
	}
	v.SetWantedHoldings(holding(false))
	see("as a version", true, 0)
	if _, present := v.Store.Ref(left); present {
		t.Error("the task's own name for it stays")
	}
	v.SetWantedHoldings(holding(true))
	see("spare", false, 0)
	v.SetWantedHoldings(holding(false))
	see("wanted again", true, 0)
	v.SetWantedHoldings(holding(true))
	v.fetchMissingHoldings(t.Context())
	v.Store.Store.RemoveIfUnpinned(d)
	v.fetchMissingHoldings(t.Context())
	if said := r.said(); len(said) != 1 || !said[0].Lost || said[0].Checkpoint.Epoch != 7 {
		t.Errorf("evicted, and reported: %v", said)
	}
}

// TestJobInputIsFetchedFromPeerNode fetches an input from another node and stages it in a directory
// that does not exist yet.
func TestJobInputIsFetchedFromPeerNode(t *testing.T) {
	r := newRig(t)
	other, c := aVault(t, checkpoint.Key{Artifact: "data", Epoch: 1}, "words")
	r.others["n-other"] = other
	a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0"}, Inputs: []*pb.AssignedInput{{Path: "a/b", Name: "data@1", Content: &pb.Holding{Checkpoint: c, Sources: sources("n-other")}}}}
	if err := r.vault.site.MakeTaskDir("j-1.e1.r0"); err != nil {
		t.Fatal(err)
	}
	dir, err := r.vault.stageInputs(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "a/b/s.pt")); err != nil || string(got) != "words" {
		t.Errorf("staged: %q, %v", got, err)
	}
	a.Inputs[0].Content = &pb.Holding{Checkpoint: &pb.Checkpoint{ManifestSha256: make([]byte, 32)}}
	if _, err := r.vault.stageInputs(t.Context(), a); err == nil {
		t.Error("what nobody has was staged")
	}
}
