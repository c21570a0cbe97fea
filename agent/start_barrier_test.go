package agent

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

const stateAssigned = pb.TaskState_TASK_STATE_ASSIGNED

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
	r := newTestAgent(t, dir)
	r.assignTasks(heldTask(firstTaskID, "echo ran"))
	if report := r.waitForState(firstTaskID, stateAssigned, stateRunning); !report.GetReady() {
		t.Fatalf("report of a held task = %v, want ready", report)
	}
	r.stopSupervisor()
	r = newTestAgent(t, dir)
	r.assignTasks(heldTask(firstTaskID, "echo ran"))
	if report := r.waitForState(firstTaskID, stateAssigned, stateRunning); !report.GetReady() {
		t.Fatalf("report of a held task after an agent restart = %v, want ready", report)
	}
	if list := r.supervisor.taskReports(); len(list) != 1 || list[0].GetState() != stateAssigned || !list[0].GetReady() {
		t.Errorf("taskReports() = %v, want one assigned and ready task", list)
	}
	if out := r.readTaskLog(firstTaskID); out != "" {
		t.Errorf("the held task printed %q, want no output before the start signal", out)
	}
	r.assignTasks(shellTask(firstTaskID, ""))
	r.waitForState(firstTaskID, stateSucceeded)
	if out := r.readTaskLog(firstTaskID); out != "ran\n" {
		t.Errorf("the task printed %q after the start signal, want %q", out, "ran\n")
	}
}
