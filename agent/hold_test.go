package agent

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

const assigned = pb.TaskState_TASK_STATE_ASSIGNED

func heldTask(id, script string) *pb.Assignment {
	a := shellTask(id, script)
	a.Hold = true
	return a
}

// TestReadyTaskWaitsForServersStartSignal checks that a task that waits at its gang's start barrier
// is reported as ready but not as running, even after an agent restart. The task must run once the
// servers signal the start.
func TestReadyTaskWaitsForServersStartSignal(t *testing.T) {
	dir := t.TempDir()
	r := newRig(t, dir)
	r.desire(heldTask(first, "echo ran"))
	if report := r.await(first, assigned, running); !report.GetReady() {
		t.Fatalf("report %v", report)
	}
	r.close()
	r = newRig(t, dir)
	r.desire(heldTask(first, "echo ran"))
	if report := r.await(first, assigned, running); !report.GetReady() {
		t.Fatalf("after a restart of the agent: report %v", report)
	}
	if list := r.supervisor.taskReports(); len(list) != 1 || list[0].GetState() != assigned || !list[0].GetReady() {
		t.Errorf("a hello says %v", list)
	}
	if out := r.logOf(first); out != "" {
		t.Errorf("it ran: %q", out)
	}
	r.desire(shellTask(first, ""))
	r.await(first, succeeded)
	if out := r.logOf(first); out != "ran\n" {
		t.Errorf("it says %q", out)
	}
}
