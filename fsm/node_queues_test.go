package fsm

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func queueLimitedTokenCommand(id string, presets *pb.NodePresets, queues ...string) *pb.Command {
	c := createAgentToken(id, presets)
	c.GetCreateToken().Token.NodeQueues = queues
	return c
}

// registerWithQueues registers a node whose agent reports a queue limit.
func registerWithQueues(node string, key byte, queues ...string) *pb.Command {
	c := registerNodeCommand(node, key)
	c.GetRegisterNode().Node.Queues = queues
	return c
}

func (r enrollmentFixture) checkNodeQueues(node string, want ...string) {
	r.t.Helper()
	if got := r.fsm.State().Node(node).GetQueues(); !slices.Equal(got, want) {
		r.t.Errorf("Node(%s).Queues = %q, want %q", node, got, want)
	}
}

func TestNodeKeepsQueueLimit(t *testing.T) {
	r := newEnrollmentFixture(t, 8)
	r.applyAndCheckError("", queueLimitedTokenCommand("t-red", &pb.NodePresets{Ephemeral: true}, "red", "red"))
	r.applyAndCheckError("", queueLimitedTokenCommand("t-blue", nil, "blue"))
	r.applyAndCheckError("", createAgentToken("t-once", nil))
	r.applyAndCheckError("", joinCommand("t-red", "n-a", 1))
	r.applyAndCheckError("", registerWithQueues("n-a", 1, "blue"))
	r.checkNodeQueues("n-a", "red")

	r.applyAndCheckError("node n-a is limited to the queues red, and a token for other queues cannot change the limit", joinCommand("t-blue", "n-a", 1))
	for _, token := range []string{"t-1", "t-once"} {
		r.applyAndCheckError("", markUnreachable("n-a"))
		r.applyAndCheckError("", removeNodeCommand("n-a", false))
		r.applyAndCheckError("", joinCommand(token, "n-a", 2))
		r.applyAndCheckError("has joined again with a different key", registerNodeCommand("n-a", 1))
		r.applyAndCheckError("", registerNodeCommand("n-a", 2))
		r.checkNodeQueues("n-a", "red")
	}

	r.applyAndCheckError("", registerWithQueues("n-b", 3, "blue"))
	r.checkNodeQueues("n-b")
	r.applyAndCheckError("node n-b serves all queues, and cannot join again with a token that is limited to queues", joinCommand("t-blue", "n-b", 4))
	r.applyAndCheckError("", joinCommand("t-blue", "n-c", 5))
	r.applyAndCheckError("was already used", joinCommand("t-blue", "n-d", 6))
	r.applyAndCheckError("", registerNodeCommand("n-c", 5))
	r.checkNodeQueues("n-c", "blue")
}

func TestLimitedNodeGetsNoTaskOrLogOfOtherQueue(t *testing.T) {
	r := newEnrollmentFixture(t, 8)
	r.applyAndCheckError("", queueLimitedTokenCommand("t-red", nil, "red"))
	r.applyAndCheckError("", joinCommand("t-red", "n-a", 1))
	r.applyAndCheckError("", registerNodeCommand("n-a", 1))
	r.addNode("n-b", 2)
	r.addNode("n-c", 3)
	r.applyAndCheckError("", &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "ann", Spec: &pb.JobSpec{Name: "job",
		Roles: []*pb.RoleSpec{{Name: "main", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 20}}}}}}})
	placeOn := func(node string) []*pb.Task {
		r.applyCommands([]*pb.Command{{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{JobId: "job-1", Epoch: 1, Tasks: []*pb.TaskPlacement{{NodeId: node}}}}}}}})
		return slices.Collect(r.fsm.State().NodeTasks(node))
	}
	if got := placeOn("n-a"); len(got) != 0 {
		t.Fatalf("ApplyPlan placed %v on the limited node, want no task", got)
	}
	if got := placeOn("n-b"); len(got) != 1 || !slices.Equal(got[0].LogKeepers, []string{"n-c"}) {
		t.Errorf("ApplyPlan placed %v on n-b, want one task with the log keeper n-c", got)
	}
}
