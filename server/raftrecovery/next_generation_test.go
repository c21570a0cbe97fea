package raftrecovery

import (
	"testing"
	"time"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// TestRestoredClusterGenerationExceedsHighestSeen checks the generation and index of a restored
// cluster. Agents and clients reject values that are lower than those they have already seen.
func TestRestoredClusterGenerationExceedsHighestSeen(t *testing.T) {
	txn := state.Begin(state.New(), 70, 1000)
	txn.PutCluster(&pb.ClusterMeta{ClusterId: "c-1", Generation: 2, StateVersion: 6})
	saved := txn.Commit()
	for highestSeen, want := range map[uint64]uint64{0: 3, 1: 3, 2: 3, 3: 4, 7: 8} {
		next, err := NextGenerationState(saved, []byte("secret"), true, highestSeen, time.UnixMilli(2000))
		if err != nil {
			t.Fatal(err)
		}
		if got := compat.ClusterGeneration(next.Cluster()).Number; got != want || next.Index() != 70+(want-2)*compat.GenerationIndexGap || !next.Cluster().Paused {
			t.Errorf("NextGenerationState() after seeing generation %d returned generation %d at index %d with paused = %v, want paused generation %d", highestSeen, got, next.Index(), next.Cluster().Paused, want)
		}
	}
}
