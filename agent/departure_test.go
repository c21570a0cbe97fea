package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// TestDepartureEndsTasksWithoutServers checks that a departing node stops a task without a request
// from the servers, shortens the task's grace period, and starts no new task.
func TestDepartureEndsTasksWithoutServers(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	marks := t.TempDir()
	waitForMark := func(name string) {
		wait.For(t, "the file "+name, func() bool { _, err := os.Stat(filepath.Join(marks, name)); return err == nil })
	}
	a := shellTask("j-1.e1.r0", "cd "+marks+"; trap 'touch signaled' TERM; touch ready; while :; do sleep 1 & wait; done")
	a.Role.GraceMs = 24 * 3600 * 1000
	r.assignTasks(a)
	waitForMark("ready")
	now := time.Now()
	r.supervisor.post(departureEvent{reconcile.Departure{StopAt: now, KillAt: now.Add(time.Hour)}})
	waitForMark("signaled")
	r.supervisor.post(departureEvent{reconcile.Departure{StopAt: now, KillAt: time.Now().Add(50 * time.Millisecond)}})
	r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_STOPPED)

	r.assignTasks(a, shellTask("j-1.e2.r0", "true"))
	if got := r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED, pb.TaskState_TASK_STATE_SUCCEEDED); got.StartedMs != 0 {
		t.Errorf("task report on a departing node = %v, want a task that never started", got)
	}
}
