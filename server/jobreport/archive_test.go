package jobreport

import (
	"slices"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestArchivedJobOmitsLogStoreNodesLimitedToOtherQueues(t *testing.T) {
	x := state.Begin(state.New(), 1, 1)
	for id, queues := range map[string][]string{"n-a": {"red"}, "n-b": {"red"}, "n-c": {"red"}, "n-d": {"blue"}, "n-e": nil} {
		if f := x.PutNode(&pb.Node{Id: id, Name: id, State: pb.NodeState_NODE_STATE_READY, LogStore: true, Queues: queues}); f != nil {
			t.Fatalf("PutNode() failed: %v", f)
		}
	}
	job := &state.ArchivedJob{Job: &pb.Job{Id: "train-1", Spec: &pb.JobSpec{Queue: "blue"}}, Tasks: []*pb.Task{{NodeId: "n-removed"}}}
	var got []string
	for n := range nodesWithJobLogs(job, x.Commit()) {
		got = append(got, n.Id)
	}
	if want := []string{"n-d", "n-e"}; !slices.Equal(got, want) {
		t.Errorf("nodesWithJobLogs() = %v, want %v", got, want)
	}
}
