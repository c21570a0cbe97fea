package api

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestWatcherReceivesOnlyChangesItMayView checks that a new watcher first receives one message
// that marks everything as changed, and then only actual changes. Jobs that the watcher may not
// view are omitted.
func TestWatcherReceivesOnlyChangesItMayView(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	r.setLeader(leader.id)
	r.createQueuesUsersAndJobs()
	index := r.f.State().Index()
	watch := func(who string, after uint64) func() *pb.Changes {
		stream, err := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "u-"+who)).WatchChanges(testContext(t), &pb.WatchChangesRequest{AfterIndex: after})
		if err != nil {
			t.Fatal(err)
		}
		return func() *pb.Changes {
			t.Helper()
			c, err := stream.Recv()
			if err != nil {
				t.Fatal(err)
			}
			return c
		}
	}
	all := watch("viewer-of-all", 0)
	if c := all(); !c.Jobs || !c.Nodes || !c.Queues || c.Index != index {
		t.Errorf("first change notice = %v, want Jobs, Nodes and Queues set at index %d", c, index)
	}
	some := watch("viewer", index-1)
	if c := some(); !c.Jobs || c.Index != index {
		t.Errorf("change notice after an older index = %v, want Jobs set at index %d", c, index)
	}
	submit := func(queue string, n int) (ids []string) {
		var cmds []*pb.Command
		for i := range n {
			spec := simpleSpec(fmt.Sprintf("%s-new-%d-%d", queue, n, i), 1)
			spec.Queue = queue
			cmds = append(cmds, &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: spec.Name, Spec: spec, User: "member-of-all"}}})
		}
		for _, res := range r.applyCommands(cmds...) {
			ids = append(ids, res.JobId)
		}
		return ids
	}
	other := submit("language", 1)
	if c := all(); fmt.Sprint(c.JobIds) != fmt.Sprint(other) || c.Jobs || c.Nodes || c.Queues {
		t.Errorf("change notice for another team's job = %v, want only the job IDs %v", c, other)
	}
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "speech", Weight: 1}}}}})
	if c := some(); !c.Queues || c.Jobs || len(c.JobIds) > 0 {
		t.Errorf("change notice for a queue and a hidden job = %v, want Queues set and no jobs", c)
	}
	if c := all(); !c.Queues || c.Jobs || len(c.JobIds) > 0 {
		t.Errorf("change notice for a queue = %v, want Queues set and no jobs", c)
	}
	mine := submit("vision", 101)
	if c := some(); !c.Jobs || len(c.JobIds) > 0 || c.Index != r.f.State().Index() {
		t.Errorf("change notice for %d jobs = %v, want Jobs set, no job IDs and the current index", len(mine), c)
	}
	r.registerNode("n-2", "gpu-2", "127.0.0.1:2", 1)
	if c := some(); !c.Nodes || c.Jobs || c.Queues {
		t.Errorf("change notice for a node = %v, want only Nodes set", c)
	}
}
