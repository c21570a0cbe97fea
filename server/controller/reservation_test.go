package controller

import (
	"slices"
	"testing"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestReservationOmitsNodesLimitedToOtherQueues(t *testing.T) {
	for queue, want := range map[string][]string{"": {"any", "blue", "red"}, "blue": {"any", "blue"}, "green": {"any"}} {
		x := state.Begin(state.New(), 1, dayMS)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: fsm.StateVersion})
		for id, queues := range map[string][]string{"any": nil, "blue": {"blue"}, "red": {"red"}} {
			if f := x.PutNode(&pb.Node{Id: id, Name: id, State: pb.NodeState_NODE_STATE_READY, Queues: queues}); f != nil {
				t.Fatalf("PutNode() = %v, want no fault", f)
			}
		}
		x.PutReservation(&pb.Reservation{Name: "r", Kind: pb.ReservationKind_RESERVATION_KIND_USE, Queue: queue, Nodes: 1, StartMs: dayMS, EndMs: 2 * dayMS})
		leader := New(Config{}, x.Commit(), 0)
		leader.syncView()
		snapshot := leader.schedulerSnapshot(nil)
		var got []string
		for _, n := range snapshot.Nodes {
			if where := snapshot.Reservations[0].Where; where == nil || n.Satisfies(where) {
				got = append(got, n.ID)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("a reservation for queue %q can select the nodes %v, want %v", queue, got, want)
		}
	}
}
