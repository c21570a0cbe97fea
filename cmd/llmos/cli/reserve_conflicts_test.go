package cli

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestConflictingReservationsAreFound(t *testing.T) {
	ready := pb.NodeState_NODE_STATE_READY
	var nodes []*pb.Node
	for _, id := range []string{"a", "b", "c"} {
		nodes = append(nodes, &pb.Node{Id: id, Name: "gpu-" + id, State: ready, Devices: []*pb.Device{{}, {}}})
	}
	job := func(id, on, queue string, end int64, firm bool) *pb.JobView {
		return &pb.JobView{Job: &pb.Job{Id: id, Spec: &pb.JobSpec{Queue: queue, NoPreempt: firm}}, ExpectedEndMs: end, Tasks: []*pb.Task{{NodeId: on}, {NodeId: on}}}
	}
	running := []*pb.JobView{job("early", "a", "", 50, false), job("long", "a", "vision/day", 500, false), job("service", "b", "", 0, false), job("firm", "b", "", 500, true),
		job("short", "c", "", 90, false)}
	const down = pb.ReservationKind_RESERVATION_KIND_MAINTENANCE
	for _, c := range []struct {
		r    *pb.Reservation
		want string
	}{
		{&pb.Reservation{StartMs: 100, NodeIds: []string{"gpu-a", "b"}}, "{[long service] [firm]} true"},
		{&pb.Reservation{StartMs: 100, NodeIds: []string{"gpu-a", "b"}, Kind: down}, "{[firm long service] []} true"},
		{&pb.Reservation{StartMs: 100, NodeIds: []string{"a"}, Queue: "vision"}, "{[] []} true"},
		{&pb.Reservation{StartMs: 100, Nodes: 1}, "{[] []} true"},
		{&pb.Reservation{StartMs: 100, Gpus: 3}, "{[long] []} true"},
		{&pb.Reservation{StartMs: 10, Nodes: 3, Kind: down}, "{[early firm long service short] []} true"},
		{&pb.Reservation{StartMs: 100, Nodes: 1, Where: &pb.Expr{}}, "{[] []} false"},
	} {
		found, known := findReservationConflicts(c.r, running, nodes)
		if got := fmt.Sprint(found, known); got != c.want {
			t.Errorf("the conflict check for reservation %v returned %s, want %s", c.r, got, c.want)
		}
	}
}
