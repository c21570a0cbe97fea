package api

import (
	"bytes"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestListCheckpointsShowsStateAndLocations checks that the list shows the state of each checkpoint
// and the nodes that store its parts.
func TestListCheckpointsShowsStateAndLocations(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.registerNode("n-000000000001", "a", "127.0.0.1:1", 8)
	id := r.submitJob("train", 2)
	r.placeJob(id, "n-000000000001")
	save := func(rank int32, step int64) {
		r.mustApply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: "n-000000000001", Checkpoint: &pb.Checkpoint{
			JobId: id, Epoch: 1, Step: step, Rank: rank, Name: "s", SizeBytes: 50, Files: 1, SavedMs: 100 + step, ManifestSha256: bytes.Repeat([]byte{byte(step)}, 32)}}}})
	}
	list := func() []*pb.CheckpointView {
		t.Helper()
		resp, err := api.ListCheckpoints(testContext(t), &pb.ListCheckpointsRequest{JobId: "train"})
		if err != nil || resp.JobId != id {
			t.Fatalf("ListCheckpoints() = %v, %v; want the job ID %s", resp, err, id)
		}
		return resp.Checkpoints
	}
	if got := list(); len(got) != 0 {
		t.Errorf("ListCheckpoints() before the first save = %v, want none", got)
	}
	save(0, 10)
	save(1, 10)
	save(0, 20)
	got := list()
	if len(got) != 2 || got[0].State != pb.CheckpointState_CHECKPOINT_STATE_PARTIAL || got[0].Reason != "only 1 of the 2 required ranks have saved this checkpoint" ||
		got[1].State != pb.CheckpointState_CHECKPOINT_STATE_GOOD || got[1].SizeBytes != 100 || got[1].SavedMs != 110 || got[1].RanksSaved != 2 || got[1].NodeNames[0] != "a" {
		t.Errorf("ListCheckpoints() = %v, want a partial checkpoint, then a good one of 100 bytes from 2 ranks on node a", got)
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-000000000001", State: pb.NodeState_NODE_STATE_SILENT}}})
	if got := list(); got[1].State != pb.CheckpointState_CHECKPOINT_STATE_UNREACHABLE || got[1].Reason == "" {
		t.Errorf("ListCheckpoints() with an unreachable node = %v, want the second checkpoint UNREACHABLE with a reason", got)
	}
	_, err := api.ListCheckpoints(testContext(t), &pb.ListCheckpointsRequest{JobId: "nobody"})
	checkErrorKind(t, "an unknown job", err, kindNotFound)
}
