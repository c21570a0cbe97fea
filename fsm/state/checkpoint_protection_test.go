package state

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestProtectedStepSurvivesTheLossOfAnyNode(t *testing.T) {
	x := Begin(New(), 1, 1)
	for _, id := range []string{"a1", "a2", "b1", "silent"} { // the first letter is the machine
		n := &pb.Node{Id: id, Name: id, BootId: id[:1], State: pb.NodeState_NODE_STATE_READY}
		if f := x.PutNode(n); f != nil {
			t.Fatalf("PutNode() = %v, want no fault", f)
		}
	}
	if f := x.PutNode(&pb.Node{Id: "silent", Name: "silent", State: pb.NodeState_NODE_STATE_SILENT}); f != nil {
		t.Fatalf("PutNode() = %v, want no fault", f)
	}
	st := x.Commit()
	step := func(number int64, holdersByRank ...string) SavedStep {
		s := SavedStep{Epoch: 1, Step: number, Usable: true}
		for rank, holders := range holdersByRank {
			s.Ranks = append(s.Ranks, &pb.Checkpoint{Rank: int32(rank), NodeIds: strings.Fields(holders)})
			s.RequiredRanks = append(s.RequiredRanks, int32(rank))
		}
		return s
	}
	for _, c := range []struct {
		steps      []SavedStep
		stored     int64
		start, end string
	}{
		{[]SavedStep{step(2, "a1 b1", "b1"), step(1, "a1 b1", "a2 b1")}, 0, "1 ", "any one node"},
		{[]SavedStep{step(2, "a1 silent")}, 0, "none", "a node"},
		{[]SavedStep{step(2, "a1 a2")}, 0, "2 ", "its copies share one"},
		{[]SavedStep{step(2, "a1 a2"), step(1, "a1 b1")}, 0, "2 ", "step 1 would survive that loss"},
		{[]SavedStep{step(2, "a1 a2")}, 2, "2 ", "any one node"},
		{[]SavedStep{step(3, "a1"), step(1, "a1 b1")}, 2, "2 ", "the store has a copy"},
	} {
		job := &pb.Job{}
		if c.stored > 0 {
			job.Store = &pb.JobStoreStatus{Newest: &pb.StoredVersion{Epoch: 1, Number: c.stored}}
		}
		got := st.CheckpointProtection(job, c.steps).Summary
		if !strings.HasPrefix(got, "protected step: "+c.start) || !strings.HasSuffix(got, c.end) {
			t.Errorf("the summary of %v with the stored step %d is %q, want %q...%q", c.steps, c.stored, got, c.start, c.end)
		}
	}
}
