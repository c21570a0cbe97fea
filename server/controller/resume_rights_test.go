package controller_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// treePart returns a rank's part of step 10 of the first attempt of train-1.
func treePart(rank int32) *pb.Checkpoint {
	digest := sha256.Sum256(fmt.Appendf(nil, "train-1.e1.r%d@10", rank))
	save := &pb.TreeSave{Series: 1, Step: 10, BeganMs: startTimeMS, SavedMs: startTimeMS}
	tree := &pb.CheckpointTree{State: pb.TreeState_TREE_STATE_FINISHED, Saves: []*pb.TreeSave{save}, First: true, Explicit: true}
	return &pb.Checkpoint{JobId: "train-1", Epoch: 1, Rank: rank, Step: 10, Revision: 1, Name: "step-10",
		ManifestSha256: digest[:], SizeBytes: 1, Files: 1, SavedMs: startTimeMS, Tree: tree}
}

func (r *testController) registerPart(node string, part *pb.Checkpoint) {
	r.mustApply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: node, Checkpoint: part}}})
}

func TestRunningRankMayFetchItsPartAfterAnotherPartIsLost(t *testing.T) {
	r := newTestController(t)
	for _, id := range []string{"n-a", "n-b", "n-c", "n-d"} {
		r.known[id] = makeNode(id, 1, 0)
		r.known[id].CheckpointTrees = true
		r.known[id].RestoreSupport = pb.RestoreSupport_RESTORE_SUPPORT_ON_DEMAND
	}
	r.runCommands("hello n-a/1", "hello n-b/1", "settle")
	submit := submitCommand(t, []string{"train", "count=2", "keep=1", "copies=1", "retries=1"})
	submit.GetSubmitJob().Spec.Checkpoint.Restore = pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN
	r.mustApply(submit)
	r.runCommands("settle", "report n-a/1 1 train-1.e1.r0=RUNNING", "report n-b/1 1 train-1.e1.r1=RUNNING", "settle")
	r.registerPart("n-a", treePart(0))
	r.registerPart("n-b", treePart(1))

	// The second attempt runs on the other two nodes, and reads its parts on demand.
	r.runCommands(
		`log drain_node{node_id:"n-a" drain{}}`,
		`log drain_node{node_id:"n-b" drain{}}`,
		"hello n-c/1",
		"hello n-d/1",
		"report n-a/1 2 train-1.e1.r0=FAILED",
		"report n-b/1 2 train-1.e1.r1=FAILED",
		"settle",
		"report n-c/1 1 train-1.e2.r0=RUNNING",
		"report n-d/1 1 train-1.e2.r1=RUNNING",
		"settle",
	)
	if r.log.State().Task("train-1.e2.r0").GetNodeId() != "n-c" || r.log.State().Attempt("train-1", 2).GetResume() == nil {
		t.Fatalf("the state is:\n%swant a resumed rank 0 on n-c", formatState(r.log.State()))
	}
	r.mustApply(&pb.Command{Op: &pb.Command_LoseCheckpoint{LoseCheckpoint: &pb.LoseCheckpoint{NodeId: "n-b", Checkpoint: treePart(1)}}})

	got := r.runCommands(
		"hello n-c/2 train-1.e2.r0=RUNNING",
		"settle",
		"fetch n-c/2 train-1.e1.r0@10",
	)

	if !strings.Contains(got, "guide n-c/2: n-a=") {
		t.Errorf("n-c got no route to its own part; the effects are:\n%s", got)
	}
}
