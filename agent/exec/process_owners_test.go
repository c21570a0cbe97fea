package exec

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/test/harness/wait"
)

// readPIDFile reads a PID that a task has written to a file.
func readPIDFile(t *testing.T, path string) int {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

// TestForcedFailureRecordsItsReason checks that KillAndFail fails the task even if Stop follows,
// and that the reason appears in the task's log.
func TestForcedFailureRecordsItsReason(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	h := mustStartTask(t, d, dir, shellSpec(dir, "trap '' TERM; echo ready; while :; do sleep 0.05; done"))
	waitForTaskStart(t, h)
	waitForLog(t, dir, "ready")
	const reason = "used 12.3 GiB of memory on device GPU-1234, but only 10 GiB was allocated"
	h.KillAndFail(reason)
	h.Stop()
	h.Kill()
	if e := waitForTaskExit(t, h); e.State != Failed || e.Reason != reason || e.Code != 137 || e.Signal != 9 {
		t.Errorf("the task ended with %+v, want a failure by SIGKILL with the reason %q", e, reason)
	}
	if log := readTaskLog(t, dir); !strings.Contains(log, "llmos: task terminated: "+reason) {
		t.Errorf("the task log is %q, want \"llmos: task terminated: %s\"", log, reason)
	}
}

func TestForcedFailureAfterStopCountsAsStopped(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	ready := filepath.Join(dir, "ready")
	h := mustStartTask(t, d, dir, shellSpec(dir, "trap 'echo > "+ready+"' TERM; echo up; while :; do sleep 0.05; done"))
	waitForTaskStart(t, h)
	waitForLog(t, dir, "up")
	h.Stop()
	waitForFile(t, ready)
	h.KillAndFail("it used too much")
	if e := waitForTaskExit(t, h); e.State != Stopped || strings.Contains(e.Reason, "too much") {
		t.Errorf("the task ended with %+v, want state Stopped without the later failure reason", e)
	}
}

// TestForcedFailureReasonSurvivesAgentRestart checks that the shim records the failure reason, so
// that a new driver that adopts the task can read it.
func TestForcedFailureReasonSurvivesAgentRestart(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	h := mustStartTask(t, d, dir, shellSpec(dir, "sleep 60"))
	waitForTaskStart(t, h)
	h.KillAndFail("it used too much")
	h.Detach()
	again, err := newTestDriver(t).AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(again.Detach)
	if e := waitForTaskExit(t, again); e.State != Failed || e.Reason != "it used too much" {
		t.Errorf("the adopted task ended with %+v, want the failure \"it used too much\"", e)
	}
}

// TestProcessIsAttributedToAncestorShim checks that a process belongs to the task whose shim it
// descends from, even if the process has daemonized and its environment names another task.
func TestProcessIsAttributedToAncestorShim(t *testing.T) {
	d := newTestDriver(t)
	mine, other := newTaskDir(t, d), newTaskDir(t, d)
	away := filepath.Join(mine, "away")
	script := "(env -i " + taskDirEnvPrefix + other + " setsid sh -c 'echo $$ > " + away + ".new; mv " + away + ".new " + away + "; sleep 60' &) ; sleep 60"
	h := mustStartTask(t, d, mine, shellSpec(mine, script))
	id := waitForTaskStart(t, h)
	neighbour := waitForTaskStart(t, mustStartTask(t, d, other, shellSpec(other, "sleep 60")))
	waitForFile(t, away)
	owners := LoadProcessOwners([]string{mine, other, t.TempDir()})
	for _, c := range []struct {
		name string
		pid  int
		want string
	}{
		{"first process", id.PID, mine}, {"the neighbour's", neighbour.PID, other}, {"detached", readPIDFile(t, away), mine},
		{"nobody's", os.Getpid(), ""}, {"no process", 1 << 30, ""}, {"init", 1, ""},
	} {
		if dir, ok := owners.TaskDir(c.pid); dir != c.want || ok != (c.want != "") {
			t.Errorf("%s: TaskDir(%d) = %q, want %q", c.name, c.pid, dir, c.want)
		}
	}
	h.Kill()
	waitForTaskExit(t, h)
	if dir, ok := owners.TaskDir(id.PID); ok {
		t.Errorf("TaskDir() for an exited process = %s, want no task", dir)
	}
}

// waitForFile waits until a task has created the file at path.
func waitForFile(t *testing.T, path string) {
	t.Helper()
	wait.NoError(t, func() error {
		_, err := os.Stat(path)
		return err
	})
}
