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

	"llmos/test/harness/wait"
)

// maxRecoveryTime is the maximum time from the first recovery command until the cluster runs a new
// job.
const maxRecoveryTime = 2 * time.Minute

// checkRejected runs an llmos command that must fail with a short error message that contains
// wantText.
func checkRejected(t *testing.T, c *testCluster, wantText string, args ...string) {
	t.Helper()
	if s := runCLI(t, c, args...); s.code == 0 || !strings.Contains(s.stderr, wantText) || strings.Count(s.stderr, "\n") > 2 {
		t.Errorf("llmos %s returned %v, want a failure with a short error that contains %q", strings.Join(args, " "), s, wantText)
	}
}

// checkJobRuns submits a job and waits until it succeeds.
func checkJobRuns(t *testing.T, c *testCluster, name string) {
	t.Helper()
	if s := runCLI(t, c, "run", "--wait", "--name", name, "--gpus", "1", "--", "true"); s.code != 0 {
		t.Fatalf("llmos run --wait of job %s returned %v, want exit code 0", name, s)
	}
}

// checkTasksSurvived fails the test if any task process in before has ended or been restarted.
func checkTasksSurvived(t *testing.T, c *testCluster, before []string) {
	t.Helper()
	now := c.TaskProcesses() // The list may include a replacement service replica if a node was slow to reconnect.
	for _, task := range before {
		if !slices.Contains(now, task) {
			t.Errorf("the task processes are %v, want all of the original processes %v", now, before)
		}
	}
}

// TestDisasterRecoveryKeepsTasksRunning recovers from the permanent loss of two of three servers,
// and then of all servers. A gang and a service must keep running throughout.
func TestDisasterRecoveryKeepsTasksRunning(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's server requires python3")
	}
	c := startCluster(t, 3, 2, "2xH100-80GB")
	mustRun(t, c, "run", "--name", "gang", "--tasks", "2", "--gpus", "1", "--", "sleep", "1000")
	mustRun(t, c, "serve", "--name", "echo", "--replicas", "1", "--env", "WORD=one", "--cpu", "100m", "--workdir", "/", "--", "python3", "-c", echoServerProgram)
	c.WaitForStdout("1 of 1 replica ready", "why", "-v", "echo")
	wait.For(t, "the gang to run", func() bool {
		return strings.Contains(runCLI(t, c, "ps").stdout, "gang-1") && len(c.TaskProcesses()) >= 3
	})
	tasks := c.TaskProcesses()

	t.Run("majority lost", func(t *testing.T) { recoverFromQuorumLoss(t, c); checkTasksSurvived(t, c, tasks) })
	if t.Failed() {
		return
	}
	t.Run("all servers lost", func(t *testing.T) { restoreAfterTotalLoss(c.Ctx, t, c); checkTasksSurvived(t, c, tasks) })
}

func recoverFromQuorumLoss(t *testing.T, c *testCluster) {
	left, behind := c.Servers[0], c.Servers[1]
	behind.Kill()
	c.Servers[2].Kill()
	if err := os.RemoveAll(c.Servers[2].DataDir); err != nil {
		t.Fatal(err)
	}
	checkRejected(t, c, "another llmos process is using", "server", "recover", "--data-dir", left.DataDir)
	left.Kill()
	c.Servers = c.Servers[:1]
	began := time.Now()
	position, _, _ := strings.Cut(mustRun(t, c, "server", "recover", "--look", "--data-dir", left.DataDir), "\n")
	checkRejected(t, c, "another server is ahead at position 999/1", "server", "recover", "--data-dir", left.DataDir, "--seen", "999/1")
	mustRun(t, c, "server", "recover", "--data-dir", left.DataDir, "--seen", position)
	if err := left.Start(); err != nil {
		t.Fatal(err)
	}
	checkJobRuns(t, c, "after-recovery")
	if took := time.Since(began); took > maxRecoveryTime {
		t.Errorf("the next job ran %s after the recovery began, want at most %s", took, maxRecoveryTime)
	}
	if s := runCLI(t, c, "run", "--follow", "--name", "epoch", "--", "sh", "-c", "echo $LLMOS_EPOCH"); !strings.Contains(s.stdout, "2000001") || strings.Contains(s.stderr, "attempt") {
		t.Errorf("the first attempt after the recovery printed %q and %q, want epoch 2000001 and no attempt count", s.stdout, s.stderr)
	}
	if out := mustRun(t, c, "logs", "--attempt", "1", "epoch"); !strings.Contains(out, "2000001") {
		t.Errorf("the log of attempt 1 is %q, want epoch 2000001", out)
	}
	if err := behind.StartWith("--rejoin"); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the other server to become a voter again", func() bool {
		for line := range strings.Lines(runCLI(t, c, "status").stdout) {
			if strings.Contains(line, behind.Addr) && strings.Contains(line, "voter") {
				return true
			}
		}
		return false
	})
	mustRun(t, c, "server", "rm", behind.Addr)
	behind.Kill()
	if err := os.RemoveAll(behind.DataDir); err != nil {
		t.Fatal(err)
	}
}

// startJobThatWaitsForFile starts a job that runs until file exists, and waits until the job is running.
func startJobThatWaitsForFile(t *testing.T, c *testCluster, name, file string) {
	t.Helper()
	mustRun(t, c, "run", "--name", name, "--gpus", "1", "--", "sh", "-c", "while [ ! -e "+file+" ]; do sleep 0.1; done")
	wait.For(t, name+" to run", func() bool { return isListedInState(t, c, name, "running") })
}

// isListedInState reports whether llmos ps lists the named job in the given state.
func isListedInState(t *testing.T, c *testCluster, name, state string) bool {
	t.Helper()
	for line := range strings.Lines(runCLI(t, c, "ps").stdout) {
		if strings.Contains(line, name) && strings.Contains(line, state) {
			return true
		}
	}
	return false
}

func restoreAfterTotalLoss(ctx context.Context, t *testing.T, c *testCluster) {
	dir := t.TempDir()
	file, end := filepath.Join(dir, "cluster.backup"), filepath.Join(dir, "end")
	startJobThatWaitsForFile(t, c, "ended-since", end)
	mustRun(t, c, "backup", file)
	checkRejected(t, c, "already exists", "backup", file)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(mustRun(t, c, "backup", "key")))
	checkRejected(t, c, "is still running", "server", "restore", file, "--data-dir", filepath.Join(dir, "second"))
	if err := os.WriteFile(end, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the job to end", func() bool { return !isListedInState(t, c, "ended-since", "running") })
	startJobThatWaitsForFile(t, c, "begun-since", filepath.Join(dir, "never"))

	c.Servers[0].Kill()
	began := time.Now()
	old, _, err := c.Restore(ctx, file)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	waitForText := func(found string) {
		t.Helper()
		wait.For(t, found, func() bool { return strings.Contains(mustRun(t, c, "resume", "--look"), found) })
	}
	waitForText("gang-1  is running\n")
	waitForText("is no longer running and will restart")
	waitForText("is not in the backup but is still running on")
	mustRun(t, c, "stop", "ended-since")
	mustRun(t, c, "resume")
	checkJobRuns(t, c, "after-restore")
	if took := time.Since(began); took > maxRecoveryTime {
		t.Errorf("the next job ran %s after the recovery began, want at most %s", took, maxRecoveryTime)
	}

	// Three of the four devices are in use, one of them by the task that the restored cluster has
	// no record of.
	mustRun(t, c, "run", "--name", "two", "--tasks", "2", "--gpus", "1", "--", "true")
	wait.For(t, "the second job to be pending with a reason", func() bool {
		why := runCLI(t, c, "why", "two").stdout
		return why != "" && !strings.Contains(why, "waiting for the next scheduling pass") && isListedInState(t, c, "two", "pending")
	})
	mustRun(t, c, "stop", "--stray")
	mustRun(t, c, "wait", "two")

	// Restart a server of the old cluster while the restored cluster is running.
	if err := old[0].Start(); err != nil {
		t.Fatal(err)
	}
	if code, ended := old[0].WaitExit(wait.Timeout); !ended || code != 78 {
		t.Errorf("the old server ended: %v, with code %d, want 78", ended, code)
	}
	checkJobRuns(t, c, "beside-the-old")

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
	mustRun(t, c, "resume")
	checkJobRuns(t, c, "from-the-same-backup")
}
