package uploader

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

func putClusterWithStore(t *testing.T, txn *state.Txn) {
	t.Helper()
	txn.PutCluster(&pb.ClusterMeta{StateVersion: stateversion.ManagedCopies})
	txn.PutQueue(&pb.Queue{Name: state.DefaultQueue, Weight: 1, Store: "/store"})
	if f := txn.PutNode(&pb.Node{Id: "n-a", State: pb.NodeState_NODE_STATE_READY}); f != nil {
		t.Fatal(f)
	}
}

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
	model := &pb.ArtifactVersion{Artifact: "model", Version: 1, KeepMs: 1, NodeIds: []string{"n-a"}}
	step(func(txn *state.Txn) {
		putClusterWithStore(t, txn)
		txn.PutArtifactVersion(code)
		txn.PutArtifact(&pb.Artifact{Name: "model", Purpose: &pb.ArtifactPurpose{Kind: stored.Import}})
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

// storeAgent is a node that reads a store with the given copies of one artifact.
type storeAgent struct {
	pb.AgentServiceClient
	copies []*pb.StoredVersion
}

func (a *storeAgent) ListManaged(_ context.Context, req *pb.ListManagedRequest, _ ...grpc.CallOption) (*pb.ListManagedResponse, error) {
	if req.Scope.Artifact == "" {
		return &pb.ListManagedResponse{Artifacts: []string{a.copies[0].Artifact}}, nil
	}
	return &pb.ListManagedResponse{Versions: a.copies}, nil
}

func (a *storeAgent) CommitUpload(context.Context, *pb.CommitUploadRequest, ...grpc.CallOption) (*pb.CommitUploadResponse, error) {
	return &pb.CommitUploadResponse{}, nil
}

func (a *storeAgent) DeleteManaged(context.Context, *pb.DeleteManagedRequest, ...grpc.CallOption) (*pb.DeleteManagedResponse, error) {
	a.copies = nil
	return &pb.DeleteManagedResponse{}, nil
}

func TestAdoptedCopyLeavesStoreWithItsVersion(t *testing.T) {
	for _, plansBeforeRemoval := range []int{0, 1} {
		t.Run(fmt.Sprint(plansBeforeRemoval, " plans before the removal"), func(t *testing.T) {
			st := state.New()
			change := func(write func(*state.Txn)) {
				txn := state.Begin(st, st.Index()+1, 1000)
				write(txn)
				st = txn.Commit()
			}
			change(func(txn *state.Txn) { putClusterWithStore(t, txn) })
			version := &pb.ArtifactVersion{Artifact: "db", Version: 1, CreatedMs: 1000, Volume: &pb.VolumeState{},
				Store: &pb.ArtifactStoreStatus{Location: "/store", Queue: state.DefaultQueue, StoredMs: 1000}}
			stored := st.ManagedCopy(version, "/store", state.DefaultQueue)
			stored.Managed.Generation = "before the restore"
			stored.TimeMs = 2000 // adoption limits the time of a version to the time of the state
			agent := &storeAgent{copies: []*pb.StoredVersion{stored}}
			cluster := Cluster{
				State:           func() *state.State { return st },
				ConsistentState: func(context.Context) (*state.State, error) { return st, nil },
				Propose: func(context.Context, ...*pb.Command) ([]*pb.Result, error) {
					change(func(txn *state.Txn) { txn.PutArtifactVersion(version) })
					return []*pb.Result{{}}, nil
				},
			}
			sweeps := sweeper{stale: map[series]bool{}, failed: map[series]bool{}}
			runPlan := func(when string, wantSweeps int) {
				t.Helper()
				plan := planUploads(st, nil)
				sweeps.addSweeps(plan)
				if len(plan.due) != wantSweeps {
					t.Fatalf("the plan %s has %d sweeps, want %d", when, len(plan.due), wantSweeps)
				}
				for _, u := range plan.due {
					sweeps.start(u)
					sweeps.finish(u, cluster.runSweep(t.Context(), u, agent))
				}
			}

			runPlan("of a new leader", 1)
			runPlan("after the listing", 1)
			if len(agent.copies) != 1 || st.ArtifactVersion("db", 1) == nil {
				t.Fatalf("the store has %v and the state has %v, want the version in both", agent.copies, st.ArtifactVersion("db", 1))
			}
			for range plansBeforeRemoval {
				runPlan("after the adoption", 0)
			}
			change(func(txn *state.Txn) { txn.DeleteArtifactVersion(version) })
			runPlan("after the removal", 1)
			if len(agent.copies) > 0 {
				t.Errorf("the store still has %v", agent.copies)
			}
			runPlan("after the deletion", 0)
		})
	}
}
