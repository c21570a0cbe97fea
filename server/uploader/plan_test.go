package uploader

import (
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

func TestEachSaveIsUploadedOnceWhileStateTimeRepeats(t *testing.T) {
	const nowMS = 1000
	st := state.New()
	plan := &planner{}
	apply := func(change func(*state.Txn)) {
		txn := state.Begin(st, st.Index()+1, nowMS)
		change(txn)
		st = txn.Commit()
		plan = planUploads(st, plan.final)
	}
	putJob := func(txn *state.Txn, stored *pb.StoredVersion) {
		job := &pb.Job{Id: "train-1", State: pb.JobState_JOB_STATE_PENDING, Spec: &pb.JobSpec{Name: "train", Store: "/store"},
			SavedMs: nowMS, SavedStep: 7, Store: &pb.JobStoreStatus{Newest: stored}}
		if f := txn.PutJob(job); f != nil {
			t.Fatal(f)
		}
	}
	apply(func(txn *state.Txn) {
		txn.PutCluster(&pb.ClusterMeta{StateVersion: stateversion.SaveOrder})
		if f := txn.PutNode(&pb.Node{Id: "n-a", State: pb.NodeState_NODE_STATE_READY}); f != nil {
			t.Fatal(f)
		}
		putJob(txn, nil)
	})
	for revision := range uint32(3) {
		before := st
		apply(func(txn *state.Txn) {
			txn.PutCheckpoint(&pb.Checkpoint{JobId: "train-1", Epoch: 1, Step: 7, Revision: revision, WorldSize: 1, RegisteredMs: nowMS,
				ManifestSha256: []byte{byte(revision)}, NodeIds: []string{"n-a"}})
		})
		if st.SameCheckpoints(before) || len(plan.due) != 1 {
			t.Fatalf("save %d caused %d uploads or no scan, want 1 upload", revision, len(plan.due))
		}
		v := plan.due[0].version
		if want := nowMS + int64(revision); v.Parts[0].ManifestSha256[0] != byte(revision) || objectTimeMS(v) != want {
			t.Errorf("the upload is %v, want save %d with the object time %d", v, revision, want)
		}
		apply(func(txn *state.Txn) { putJob(txn, v) })
		if len(plan.due) != 0 {
			t.Errorf("%d uploads are due after the upload of save %d, want 0", len(plan.due), revision)
		}
	}
}
