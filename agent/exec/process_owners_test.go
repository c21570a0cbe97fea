package exec

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/test/rig"
)

// pidIn reads a PID that a task has written to a file.
func pidIn(t *testing.T, path string) int {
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
	d := testDriver(t)
	dir := taskDir(t, d)
	h := start(t, d, dir, shell(dir, "trap '' TERM; while :; do sleep 0.05; done"))
	awaitStart(t, h)
	const reason = "used 12.3 GiB of memory on device GPU-1234, but only 10 GiB was allocated"
	h.KillAndFail(reason)
	h.Stop()
	h.Kill()
	if e := awaitExit(t, h); e.State != Failed || e.Reason != reason || e.Code != 137 || e.Signal != 9 {
		t.Errorf("%+v, want failed: %s", e, reason)
	}
	if log := output(t, dir); !strings.Contains(log, "llmos: task terminated: "+reason) {
		t.Errorf("log %q", log)
	}
}

func TestForcedFailureAfterStopCountsAsStopped(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	ready := filepath.Join(dir, "ready")
	h := start(t, d, dir, shell(dir, "trap 'echo > "+ready+"' TERM; echo up; while :; do sleep 0.05; done"))
	awaitStart(t, h)
	waitOutput(t, dir, "up")
	h.Stop()
	awaitPath(t, ready)
	h.KillAndFail("it used too much")
	if e := awaitExit(t, h); e.State != Stopped || strings.Contains(e.Reason, "too much") {
		t.Errorf("%+v, want stopped", e)
	}
}

// TestForcedFailureReasonSurvivesAgentRestart checks that the shim records the failure reason, so
// that a new driver that adopts the task can read it.
func TestForcedFailureReasonSurvivesAgentRestart(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	h := start(t, d, dir, shell(dir, "sleep 60"))
	awaitStart(t, h)
	h.KillAndFail("it used too much")
	h.Detach()
	again, err := testDriver(t).AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(again.Detach)
	if e := awaitExit(t, again); e.State != Failed || e.Reason != "it used too much" {
		t.Errorf("%+v", e)
	}
}

// TestProcessIsAttributedToAncestorShim checks that a process belongs to the task whose shim it
// descends from, even if the process has daemonized and its environment names another task.
func TestProcessIsAttributedToAncestorShim(t *testing.T) {
	d := testDriver(t)
	mine, other := taskDir(t, d), taskDir(t, d)
	away := filepath.Join(mine, "away")
	script := "(env -i " + taskDirEnvPrefix + other + " setsid sh -c 'echo $$ > " + away + ".new; mv " + away + ".new " + away + "; sleep 60' &) ; sleep 60"
	h := start(t, d, mine, shell(mine, script))
	id := awaitStart(t, h)
	neighbour := awaitStart(t, start(t, d, other, shell(other, "sleep 60")))
	awaitPath(t, away)
	owners := LoadProcessOwners([]string{mine, other, t.TempDir()})
	for _, c := range []struct {
		name string
		pid  int
		want string
	}{
		{"first process", id.PID, mine}, {"the neighbour's", neighbour.PID, other}, {"detached", pidIn(t, away), mine},
		{"nobody's", os.Getpid(), ""}, {"no process", 1 << 30, ""}, {"init", 1, ""},
	} {
		if dir, ok := owners.TaskDir(c.pid); dir != c.want || ok != (c.want != "") {
			t.Errorf("%s: process %d belongs to %q, want %q", c.name, c.pid, dir, c.want)
		}
	}
	h.Kill()
	awaitExit(t, h)
	if dir, ok := owners.TaskDir(id.PID); ok {
		t.Errorf("a process that has gone belongs to %s", dir)
	}
}

// awaitPath waits until a task has created the file at path.
func awaitPath(t *testing.T, path string) {
	t.Helper()
	if !rig.AwaitChange(filepath.Dir(path), testTimeout, func() bool { _, err := os.Stat(path); return err == nil }) {
		t.Fatalf("%s is not there within %s", path, testTimeout)
	}
}
