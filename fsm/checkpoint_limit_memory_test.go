package fsm

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestSaveAtShardLimitKeepsOnlyStepOnDisk(t *testing.T) {
	spec := &pb.CheckpointSpec{Path: "ckpt", MemoryEveryMs: 1000}
	g := newTestGang(t, StateVersion, maxTasks, 64, &pb.JobSpec{Checkpoint: spec})
	txn := state.Begin(g.fsm.State(), g.fsm.State().Index()+1, g.timeMS)
	for step := range uint32(maxCheckpointsPerJob / maxTasks) {
		members := make([]*pb.TreeMember, g.ranks)
		for rank := g.ranks - 1; rank >= 0; rank-- {
			c := g.part(rank, int64(step+1), step+1)
			c.WorldSize = g.ranks
			c.NodeIds = []string{g.node(0), g.node(g.ranksPerNode)}
			if step > 0 { // only step 1 is on disk
				c.MemoryNodeIds = c.NodeIds
			}
			members[rank] = &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision, Required: true}
			if rank == 0 {
				c.Tree.Members = members
			}
			txn.PutCheckpoint(c)
		}
	}
	g.fsm.Restore(txn.Commit())

	save := registerCommand(g.node(0), g.part(0, 17, 17))
	save.GetRegisterCheckpoint().InMemory = true
	g.mustApply(save)

	if g.fsm.State().SavedStep(g.jobID, &pb.ResumePoint{Epoch: 1, Step: 1, Revision: 1}) == nil {
		t.Errorf("the only step on disk was deleted, and %d steps remain in memory; want a step in memory deleted", len(g.fsm.State().SavedSteps(g.jobID)))
	}
}
