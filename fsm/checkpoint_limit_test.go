package fsm

import (
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// newFullGang returns a gang of the maximum size whose steps 1 to 16 fill the job's checkpoint records. Only
// step 1 has a second copy.
func newFullGang(t *testing.T, version uint32) *testGang {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	g := newTestGang(t, version, maxTasks, 64, &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: "ckpt", Keep: 20}})
	txn := state.Begin(g.fsm.State(), g.fsm.State().Index()+1, g.timeMS)
	for step := range uint32(maxCheckpointsPerJob / maxTasks) {
		members := make([]*pb.TreeMember, g.ranks)
		for rank := g.ranks - 1; rank >= 0; rank-- {
			c := g.part(rank, int64(step+1), step+1)
			c.WorldSize = g.ranks
			c.NodeIds = []string{g.node(0)}
			if step == 0 {
				c.NodeIds = append(c.NodeIds, g.node(g.ranksPerNode))
			}
			members[rank] = &pb.TreeMember{Rank: rank, Step: c.Step, Revision: c.Revision, Required: true}
			if rank == 0 {
				c.Tree.Members = members
			}
			txn.PutCheckpoint(c)
		}
	}
	g.fsm.Restore(txn.Commit())
	return g
}

func TestSaveAtShardLimitDropsOldestUnneededStep(t *testing.T) {
	g := newFullGang(t, StateVersion)
	var save []*pb.Command
	for rank := range g.ranks {
		save = append(save, registerCommand(g.node(rank), g.part(rank, 17, 17)))
	}
	g.mustApply(save...)
	var kept []int64
	for _, step := range g.fsm.State().SavedSteps(g.jobID) {
		if step.Usable {
			kept = append(kept, step.Step)
		}
	}
	if want := []int64{17, 16, 15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 1}; !slices.Equal(kept, want) {
		t.Errorf("the usable steps are %v, want %v", kept, want)
	}
	if events := g.fsm.State().JobEvents(g.jobID); !hasEventText(events, "checkpoint.dropped", "step 2 was deleted") {
		t.Errorf("JobEvents() = %v, want an event for the deletion of step 2", events)
	}
}

func TestSaveAtShardLimitIsRejectedAtEarlierStateVersion(t *testing.T) {
	g := newFullGang(t, stateversion.DropOldestSave-1)
	before := g.fsm.State()
	result := g.fsm.Apply(before.Index()+1, &pb.Entry{Commands: []*pb.Command{registerCommand(g.node(0), g.part(0, 17, 17))}})[0]
	if result.Fault.GetKind() != pb.ErrorKind_ERROR_KIND_LIMIT || g.fsm.State().Hash() != before.Hash() {
		t.Errorf("Apply() = %v, want a limit error and an unchanged state", result)
	}
}

func TestNeededStepsAreDroppedLast(t *testing.T) {
	step := func(number int64, holders ...string) state.SavedStep {
		return state.SavedStep{Epoch: 1, Step: number, Usable: true, RequiredRanks: []int32{0}, Ranks: []*pb.Checkpoint{{NodeIds: holders}}}
	}
	steps := []state.SavedStep{step(5, "a"), step(4, "a"), step(3, "a", "b"), step(2, "a"), step(1, "a")}
	var order []int64
	for len(steps) > 0 {
		at := leastNeededStep(&pb.Job{}, &pb.ResumePoint{Epoch: 1, Step: 1}, steps)
		order = append(order, steps[at].Step)
		steps = slices.Delete(steps, at, at+1)
	}
	if want := []int64{2, 4, 1, 3, 5}; !slices.Equal(order, want) {
		t.Errorf("leastNeededStep() selected the steps in the order %v, want %v", order, want)
	}
}

func TestRejectedSaveOfEarlierAttemptBecomesEvent(t *testing.T) {
	for _, version := range []uint32{stateversion.LateRejections - 1, stateversion.LateRejections} {
		g := newTestGang(t, version, 2, 1, &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Path: "ckpt"}})
		g.mustApply(g.taskReports(pb.TaskState_TASK_STATE_FAILED)...)
		g.mustApply(g.placement())
		for rank := range g.ranks { // the node of rank 0 reports both ranks
			rejected := &pb.Checkpoint{JobId: g.jobID, Epoch: 1, Rank: rank, Name: "step-1", Fault: "late"}
			g.fsm.Apply(g.fsm.State().Index()+1, &pb.Entry{Commands: []*pb.Command{registerCommand(g.node(0), rejected)}})
		}
		got := hasEventText(g.fsm.State().JobEvents(g.jobID), state.EventCheckpointRefused, "of rank 0 was rejected: late")
		if want := version >= stateversion.LateRejections; got != want {
			t.Errorf("at state version %d, the job has the event of rank 0: %t, want %t", version, got, want)
		}
	}
}

func hasEventText(events []*pb.Event, kind, text string) bool {
	return slices.ContainsFunc(events, func(e *pb.Event) bool { return e.Kind == kind && strings.Contains(e.Message, text) })
}
