package fsm

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func createLimitedToken(id string, presets *pb.NodePresets, queues ...string) *pb.Command {
	c := createAgentToken(id, presets)
	c.GetCreateToken().Token.NodeQueues = queues
	return c
}

// registerWithQueues registers a node whose agent reports a queue limit.
func registerWithQueues(node string, key byte, queues ...string) *pb.Command {
	c := registerWith(node, key)
	c.GetRegisterNode().Node.Queues = queues
	return c
}

func (r enrollmentRig) wantQueues(node string, want ...string) {
	r.t.Helper()
	if got := r.fsm.State().Node(node).GetQueues(); !slices.Equal(got, want) {
		r.t.Errorf("Node(%s).Queues = %q, want %q", node, got, want)
	}
}

func TestNodeKeepsQueueLimit(t *testing.T) {
	r := newEnrollmentRig(t, 8)
	r.want("", createLimitedToken("t-red", &pb.NodePresets{Ephemeral: true}, "red", "red"))
	r.want("", createLimitedToken("t-blue", nil, "blue"))
	r.want("", createAgentToken("t-once", nil))
	r.want("", joinWith("t-red", "n-a", 1))
	r.want("", registerWithQueues("n-a", 1, "blue"))
	r.wantQueues("n-a", "red")

	r.want("node n-a is limited to the queues red, and a token for other queues cannot change the limit", joinWith("t-blue", "n-a", 1))
	for _, token := range []string{"t-1", "t-once"} {
		r.want("", markUnreachable("n-a"))
		r.want("", removalOf("n-a", false))
		r.want("", joinWith(token, "n-a", 2))
		r.want("has joined again with a different key", registerWith("n-a", 1))
		r.want("", registerWith("n-a", 2))
		r.wantQueues("n-a", "red")
	}

	r.want("", registerWithQueues("n-b", 3, "blue"))
	r.wantQueues("n-b")
	r.want("node n-b serves all queues, and cannot join again with a token that is limited to queues", joinWith("t-blue", "n-b", 4))
	r.want("", joinWith("t-blue", "n-c", 5))
	r.want("was already used", joinWith("t-blue", "n-d", 6))
	r.want("", registerWith("n-c", 5))
	r.wantQueues("n-c", "blue")
}

func TestQueueLimitIsIgnoredBeforeVersion8(t *testing.T) {
	r := newEnrollmentRig(t, 7)
	r.want("", createLimitedToken("t-red", &pb.NodePresets{}, "red"))
	r.want("", joinWith("t-red", "n-a", 1))
	r.want("", registerWithQueues("n-a", 1, "red"))
	r.wantQueues("n-a")
}

func TestLimitedNodeGetsNoTaskOrLogOfOtherQueue(t *testing.T) {
	r := newEnrollmentRig(t, 8)
	r.want("", createLimitedToken("t-red", nil, "red"))
	r.want("", joinWith("t-red", "n-a", 1))
	r.want("", registerWith("n-a", 1))
	r.addNode("n-b", 2)
	r.addNode("n-c", 3)
	r.want("", &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "ann", Spec: &pb.JobSpec{Name: "job",
		Roles: []*pb.RoleSpec{{Name: "main", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 20}}}}}}})
	placeOn := func(node string) []*pb.Task {
		r.apply([]*pb.Command{{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{JobId: "job-1", Epoch: 1, Tasks: []*pb.TaskPlacement{{NodeId: node}}}}}}}})
		return slices.Collect(r.fsm.State().NodeTasks(node))
	}
	if got := placeOn("n-a"); len(got) != 0 {
		t.Fatalf("ApplyPlan placed %v on the limited node, want no task", got)
	}
	if got := placeOn("n-b"); len(got) != 1 || !slices.Equal(got[0].LogKeepers, []string{"n-c"}) {
		t.Errorf("ApplyPlan placed %v on n-b, want one task with the log keeper n-c", got)
	}
}
