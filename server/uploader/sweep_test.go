package uploader

import (
	"fmt"
	"slices"
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
)

func TestCodeIsUploadedForJobAndSweptAfterExpiry(t *testing.T) {
	st := state.New()
	sweeps := sweeper{stale: map[series]bool{}, failed: map[series]bool{}}
	step := func(change func(*state.Txn), want ...string) {
		t.Helper()
		txn := state.Begin(st, st.Index()+1, 1000)
		change(txn)
		st = txn.Commit()
		plan := planUploads(st, nil)
		sweeps.addSweeps(plan)
		var got []string
		for _, u := range plan.due {
			sweeps.start(u)
			got = append(got, fmt.Sprintf("%q sweep=%t", u.version.Artifact, u.sweep != nil))
		}
		if !slices.Equal(got, want) {
			t.Fatalf("the plan has %q, want %q", got, want)
		}
	}
	code := &pb.ArtifactVersion{Artifact: "code", Version: 1, KeepMs: 1, NodeIds: []string{"n-a"}}
	model := &pb.ArtifactVersion{Artifact: "model", Version: 1, KeepMs: 1, NodeIds: []string{"n-a"},
		Source: importsource.VerifiedPrefix + "m"}
	step(func(txn *state.Txn) {
		txn.PutCluster(&pb.ClusterMeta{StateVersion: stateversion.ManagedCopies})
		txn.PutQueue(&pb.Queue{Name: state.DefaultQueue, Weight: 1, Store: "/store"})
		if f := txn.PutNode(&pb.Node{Id: "n-a", State: pb.NodeState_NODE_STATE_READY}); f != nil {
			t.Fatal(f)
		}
		txn.PutArtifactVersion(code)
		txn.PutArtifactVersion(model)
	}, `"" sweep=true`)
	step(func(txn *state.Txn) {
		inputs := []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "code", Version: 1}},
			{Artifact: &pb.ArtifactRef{Name: "model", Version: 1}}}
		spec := &pb.JobSpec{Name: "train", Roles: []*pb.RoleSpec{{Inputs: inputs}}}
		if f := txn.PutJob(&pb.Job{Id: "train-1", State: pb.JobState_JOB_STATE_PENDING, Spec: spec}); f != nil {
			t.Fatal(f)
		}
	}, `"code" sweep=false`)
	step(func(txn *state.Txn) {
		stored := state.CopyArtifactVersion(code)
		stored.Store = &pb.ArtifactStoreStatus{Location: "/store", Queue: state.DefaultQueue, StoredMs: 1000}
		txn.PutArtifactVersion(stored)
	})
	step(func(txn *state.Txn) { txn.DeleteArtifactVersion(code) }, `"code" sweep=true`)
}
