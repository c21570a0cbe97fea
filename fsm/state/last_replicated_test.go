package state

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestLastReplicatedCheckpointIsKeptAfterReplicaLoss(t *testing.T) {
	step := func(n int64, peak int32, nodes ...string) SavedStep {
		return SavedStep{Epoch: 1, Step: n, Usable: true, RequiredRanks: []int32{0}, Ranks: []*pb.Checkpoint{{Step: n, NodeIds: nodes, PeakCopies: peak}}}
	}
	if got := LastReplicatedStep([]SavedStep{step(20, 0, "a"), step(10, 2, "b")}, 2); got.Step != 10 {
		t.Errorf("LastReplicatedStep() with an unreplicated successor returned step %d, want 10", got.Step)
	}
	if got := LastReplicatedStep([]SavedStep{step(20, 0, "a", "b"), step(10, 2, "b")}, 2); got.Step != 20 {
		t.Errorf("LastReplicatedStep() with a replicated successor returned step %d, want 20", got.Step)
	}
}
