package fsm

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestFailureMessageMentionsExitStatusOnlyOnce(t *testing.T) {
	for _, c := range []struct {
		version      uint32
		code, signal int32
		reason, want string
	}{
		{6, 1, 0, "exit 1", "rank 0: exit 1"},
		{6, 137, 9, "ended by signal SIGKILL", "rank 0: signal 9 (ended by signal SIGKILL)"},
		{7, 1, 0, "exit 1", "rank 0 exited with code 1"},
		{7, 1, 0, "exit 1: no such file", "rank 0 exited with code 1 (exit 1: no such file)"},
		{7, 137, 9, "ended by signal SIGKILL", "rank 0 was killed by signal 9"},
		{7, 137, 9, "OOM killed", "rank 0 was killed by signal 9 (OOM killed)"},
		{7, 0, 0, "no such program", "rank 0 could not start (no such program)"},
	} {
		a := &applier{txn: state.Begin(state.New(), 1, 1)}
		a.txn.PutCluster(&pb.ClusterMeta{StateVersion: c.version})
		task := &pb.Task{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: c.code, Signal: c.signal, Reason: c.reason}
		if got := a.taskEndCause(task, a.reportedEndKind(task, &pb.TaskReport{})).text; got != c.want {
			t.Errorf("taskEndCause() at state version %d = %q, want %q", c.version, got, c.want)
		}
	}
}
