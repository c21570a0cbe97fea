package e2e

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/test/rig"
)

// placedWithin is the maximum time from the first recovery command until the cluster runs a new
// job.
const placedWithin = 2 * time.Minute

// did runs an llmos command and fails the test if the command fails.
func did(t *testing.T, c *rig.Cluster, args ...string) string {
	t.Helper()
	s := llmos(t, c, args...)
	if s.code != 0 {
		t.Fatalf("llmos %s: exit code %d: %s%s", strings.Join(args, " "), s.code, s.out, s.err)
	}
	return s.out
}

// refuses runs an llmos command that must fail with a short error message that contains says.
func refuses(t *testing.T, c *rig.Cluster, says string, args ...string) {
	t.Helper()
	if s := llmos(t, c, args...); s.code == 0 || !strings.Contains(s.err, says) || strings.Count(s.err, "\n") > 2 {
		t.Errorf("llmos %s: exit code %d, said %q, want %q", strings.Join(args, " "), s.code, s.err, says)
	}
}

// runsNext submits a job and waits until it succeeds.
func runsNext(t *testing.T, c *rig.Cluster, name string) {
	t.Helper()
	if s := llmos(t, c, "run", "--wait", "--name", name, "--gpus", "1", "--", "true"); s.code != 0 {
		t.Fatalf("job %s was not placed: %s%s", name, s.out, s.err)
	}
}

// same fails the test if any task process in before has ended or been restarted.
func same(t *testing.T, c *rig.Cluster, before []string) {
	t.Helper()
	now := c.TaskProcesses() // The list may include a replacement service replica if a node was slow to reconnect.
	for _, task := range before {
		if !slices.Contains(now, task) {
			t.Errorf("tasks run as %v, and ran as %v", now, before)
		}
	}
}

// TestDisasterRecoveryKeepsTasksRunning recovers from the permanent loss of two of three servers,
// and then of all servers. A gang and a service must keep running throughout.
func TestDisasterRecoveryKeepsTasksRunning(t *testing.T) {
	slow(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's service is written in Python, and there is none")
	}
	ctx, c := start(t, 3, 2, "2xH100-80GB")
	did(t, c, "run", "--name", "gang", "--tasks", "2", "--gpus", "1", "--", "sleep", "1000")
	did(t, c, "serve", "--name", "echo", "--replicas", "1", "--env", "WORD=one", "--cpu", "100m", "--workdir", "/", "--", "python3", "-c", echo)
	waitFor(t, "1 of 1 replica ready", func() bool { return strings.Contains(llmos(t, c, "why", "-v", "echo").out, "1 of 1 replica ready") })
	waitFor(t, "the gang to run", func() bool { return strings.Contains(llmos(t, c, "ps").out, "gang-1") && len(c.TaskProcesses()) >= 3 })
	tasks := c.TaskProcesses()

	t.Run("majority lost", func(t *testing.T) { majorityLost(t, c); same(t, c, tasks) })
	if t.Failed() {
		return
	}
	t.Run("all servers lost", func(t *testing.T) { allLost(ctx, t, c); same(t, c, tasks) })
}

func majorityLost(t *testing.T, c *rig.Cluster) {
	left, behind := c.Servers[0], c.Servers[1]
	behind.Kill()
	c.Servers[2].Kill()
	if err := os.RemoveAll(c.Servers[2].DataDir); err != nil {
		t.Fatal(err)
	}
	refuses(t, c, "another llmos process is using", "server", "recover", "--data-dir", left.DataDir)
	left.Kill()
	c.Servers = c.Servers[:1]
	began := time.Now()
	position, _, _ := strings.Cut(did(t, c, "server", "recover", "--look", "--data-dir", left.DataDir), "\n")
	refuses(t, c, "another server is ahead at position 999/1", "server", "recover", "--data-dir", left.DataDir, "--seen", "999/1")
	did(t, c, "server", "recover", "--data-dir", left.DataDir, "--seen", position)
	if err := left.Start(); err != nil {
		t.Fatal(err)
	}
	runsNext(t, c, "after-recovery")
	if took := time.Since(began); took > placedWithin {
		t.Errorf("%s passed before the next job ran", took)
	}
	if s := llmos(t, c, "run", "--follow", "--name", "epoch", "--", "sh", "-c", "echo $LLMOS_EPOCH"); !strings.Contains(s.out, "2000001") || strings.Contains(s.err, "attempt") {
		t.Errorf("the first attempt after the recovery printed %q and %q, want epoch 2000001 and no attempt count", s.out, s.err)
	}
	if out := did(t, c, "logs", "--attempt", "1", "epoch"); !strings.Contains(out, "2000001") {
		t.Errorf("the log of attempt 1 is %q, want epoch 2000001", out)
	}
	if err := behind.StartWith("--rejoin"); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the other server to vote again", func() bool {
		for line := range strings.Lines(llmos(t, c, "status").out) {
			if strings.Contains(line, behind.Addr) && strings.Contains(line, "voter") {
				return true
			}
		}
		return false
	})
	did(t, c, "server", "rm", behind.Addr)
	behind.Kill()
	if err := os.RemoveAll(behind.DataDir); err != nil {
		t.Fatal(err)
	}
}

// until starts a job that runs until file exists, and waits until the job is running.
func until(t *testing.T, c *rig.Cluster, name, file string) {
	t.Helper()
	did(t, c, "run", "--name", name, "--gpus", "1", "--", "sh", "-c", "while [ ! -e "+file+" ]; do sleep 0.1; done")
	waitFor(t, name+" to run", func() bool { return shown(t, c, name, "running") })
}

// shown reports whether llmos ps lists the named job in the given state.
func shown(t *testing.T, c *rig.Cluster, name, state string) bool {
	t.Helper()
	for line := range strings.Lines(llmos(t, c, "ps").out) {
		if strings.Contains(line, name) && strings.Contains(line, state) {
			return true
		}
	}
	return false
}

func allLost(ctx context.Context, t *testing.T, c *rig.Cluster) {
	dir := t.TempDir()
	file, end := filepath.Join(dir, "cluster.backup"), filepath.Join(dir, "end")
	until(t, c, "ended-since", end)
	did(t, c, "backup", file)
	refuses(t, c, "already exists", "backup", file)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(did(t, c, "backup", "key")))
	refuses(t, c, "is still running", "server", "restore", file, "--data-dir", filepath.Join(dir, "second"))
	if err := os.WriteFile(end, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the job to end", func() bool { return !shown(t, c, "ended-since", "running") })
	until(t, c, "begun-since", filepath.Join(dir, "never"))

	c.Servers[0].Kill()
	began := time.Now()
	old, _, err := c.Restore(ctx, file)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	sees := func(found string) {
		t.Helper()
		waitFor(t, found, func() bool { return strings.Contains(did(t, c, "resume", "--look"), found) })
	}
	sees("gang-1  is running\n")
	sees("is no longer running and will restart")
	sees("is not in the backup but is still running on")
	did(t, c, "stop", "ended-since")
	did(t, c, "resume")
	runsNext(t, c, "after-restore")
	if took := time.Since(began); took > placedWithin {
		t.Errorf("%s passed before the next job ran", took)
	}

	// Three of the four devices are in use, one of them by the task that the restored cluster has
	// no record of.
	did(t, c, "run", "--name", "two", "--tasks", "2", "--gpus", "1", "--", "true")
	waitFor(t, "the second job to wait", func() bool {
		why := llmos(t, c, "why", "two").out
		return why != "" && !strings.Contains(why, "waiting for the next scheduling pass") && shown(t, c, "two", "pending")
	})
	did(t, c, "stop", "--stray")
	did(t, c, "wait", "two")

	// Restart a server of the old cluster while the restored cluster is running.
	if err := old[0].Start(); err != nil {
		t.Fatal(err)
	}
	if code, ended := old[0].WaitExit(patience); !ended || code != 78 {
		t.Errorf("the old server ended: %v, with code %d, want 78", ended, code)
	}
	runsNext(t, c, "beside-the-old")

	// Restore again from a backup that predates the first restore. The agents have already seen a
	// newer generation than the backup's.
	c.Servers[0].Kill()
	if err := os.RemoveAll(c.Servers[0].DataDir); err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.Restore(ctx, file); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	did(t, c, "resume")
	runsNext(t, c, "from-the-same-backup")
}
