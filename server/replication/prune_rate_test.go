package replication

import (
	"math"
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// runRounds plans every 100 ms as the controller does, and applies each prune at once.
func (c *testCluster) runRounds(d time.Duration) {
	for range d / (100 * time.Millisecond) {
		c.advance(100 * time.Millisecond)
		c.planner.Plan(c.now)
		for _, prune := range c.planner.Prunes("", math.MaxInt) {
			c.deleteSteps(prune)
		}
	}
}

func (c *testCluster) deleteSteps(prune *pb.PruneCheckpoints) {
	c.edit(func(x *state.Txn) {
		for _, step := range c.st.SavedSteps(prune.JobId) {
			if !slices.ContainsFunc(prune.Steps, step.Is) {
				continue
			}
			for _, part := range step.Ranks {
				x.DeleteCheckpoint(part)
			}
		}
	})
}

// moveToDisk records that every holder has written its checkpoints to disk.
func (c *testCluster) moveToDisk() {
	c.edit(func(x *state.Txn) {
		for part := range c.st.Checkpoints() {
			part = state.CopyCheckpoint(part)
			part.MemoryNodeIds = nil
			x.PutCheckpoint(part)
		}
	})
}

func TestPrunesKeepUpWithMemorySavesOfLargeGang(t *testing.T) {
	if testing.Short() {
		t.Skip("plans a gang of 4,096 ranks many times")
	}
	const keep, wantMost = 3, 7
	c := newTestCluster(t)
	nodes := c.addRacks(512)
	c.addGang("gang", &pb.CheckpointSpec{Keep: keep, Copies: 1, MemoryEveryMs: 1000}, slices.Repeat(nodes, 8))
	for step := range int64(keep) {
		c.save("gang", step+1, nil)
	}
	c.moveToDisk()
	for saves := range int64(12) {
		c.save("gang", 100+saves, nil)
		c.runRounds(time.Second)
		if got := len(c.st.SavedSteps("gang")); got > wantMost {
			t.Fatalf("the job has %d steps after %d saves in memory, want at most %d", got, saves+1, wantMost)
		}
	}
}

func TestDepartureOrdersCopiesOfLargeGangInNextRound(t *testing.T) {
	c := newTestCluster(t)
	nodes := c.addRacks(513)
	c.addGang("gang", &pb.CheckpointSpec{Keep: 3, Copies: 1}, slices.Repeat(nodes[:512], 8))
	for step := range int64(3) {
		c.save("gang", step+1, nil)
	}
	c.runRounds(100 * time.Millisecond)

	c.changeNode(nodes[0], func(n *pb.Node) {
		n.Drain = &pb.Drain{}
		n.Departure = &pb.Departure{}
	})
	c.runRounds(100 * time.Millisecond)
	if len(c.planner.nodes.fetches) == 0 {
		t.Error("the round after the departure ordered no copy, want copies of the node's parts")
	}
}
