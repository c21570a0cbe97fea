package liveness

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestOnlyProgramFailureCountsAsExitWithoutReleasingLease(t *testing.T) {
	const failed = pb.TaskState_TASK_STATE_FAILED
	for _, c := range []struct {
		task *pb.Task
		want bool
	}{
		{&pb.Task{State: pb.TaskState_TASK_STATE_SUCCEEDED}, false},
		{&pb.Task{State: failed, ExitCode: 2}, true},
		{&pb.Task{State: failed, ExitCode: 1, Reason: "any text", ProgramFailed: true}, true},
		{&pb.Task{State: failed, ExitCode: 1, Reason: "exit 1"}, true}, // Older agents report a failure in this form.
		{&pb.Task{State: failed, ExitCode: 1, Reason: "output model could not be stored"}, false},
	} {
		if got := exitedWithoutRelease(c.task); got != c.want {
			t.Errorf("exitedWithoutRelease(%v) = %v, want %v", c.task, got, c.want)
		}
	}
}
