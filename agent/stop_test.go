package agent

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestHungRankIsKilledEarlyAfterPeerIsLost checks that the grace period is cut short for a rank
// that hangs because another rank was lost.
func TestHungRankIsKilledEarlyAfterPeerIsLost(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	a := shellTask("j-1.e1.r1", `trap "" TERM; echo ready; while :; do sleep 1; done`)
	a.Role.GraceMs, a.Checkpoint = 24*3600*1000, &pb.CheckpointSpec{}
	r.assignTasks(a)
	r.waitForState("j-1.e1.r1", pb.TaskState_TASK_STATE_RUNNING)
	r.waitForReadyLog("j-1.e1.r1")
	stopped := shellTask("j-1.e1.r1", "")
	stopped.Role, stopped.Checkpoint = a.Role, a.Checkpoint
	stopped.Task.Desired, stopped.Attempt.CauseTask = pb.TaskDesired_TASK_DESIRED_STOP, "j-1.e1.r0"
	r.assignTasks(stopped)
	r.waitForState("j-1.e1.r1", pb.TaskState_TASK_STATE_STOPPED)
}
