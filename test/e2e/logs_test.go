package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fakes3"
	"llmos/test/harness/wait"
)

// logFollower is a running `llmos logs -f` process that follows the job created by
// submitCountingJob.
type logFollower struct {
	mu     sync.Mutex
	lines  []string // lines of standard output
	stderr strings.Builder
	cmd    *exec.Cmd
	done   chan error
}

func followLog(ctx context.Context, t *testing.T, c *testCluster, job string) *logFollower {
	t.Helper()
	f := &logFollower{cmd: c.Command(ctx, "logs", "-f", job), done: make(chan error, 1)}
	f.cmd.Stderr = &f.stderr
	out, err := f.cmd.StdoutPipe()
	if err == nil {
		err = f.cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		in := bufio.NewScanner(out)
		for in.Scan() {
			f.mu.Lock()
			f.lines = append(f.lines, in.Text())
			f.mu.Unlock()
		}
		f.done <- f.cmd.Wait()
	}()
	return f
}

// hasLines reports whether any log line has arrived.
func (f *logFollower) hasLines() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.lines) > 0
}

// countLines returns how many numbered lines of an attempt have arrived. It fails the test if a
// line is missing or duplicated.
func (f *logFollower) countLines(t *testing.T, attempt int) (n int) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	prefix := fmt.Sprintf("attempt %d line ", attempt)
	for _, line := range f.lines {
		if digits, ok := strings.CutPrefix(line, prefix); ok {
			if got, err := strconv.Atoi(digits); err != nil || got != n+1 {
				t.Fatalf("after line %d of attempt %d, llmos logs -f printed %q, want the next line number", n, attempt, line)
			}
			n++
		}
	}
	return n
}

// submitCountingJob submits a job that logs twenty numbered lines per second until the file
// `enough` exists. After each line, the task appends a dot to a file in the shared directory.
func submitCountingJob(t *testing.T, c *testCluster) (id string) {
	t.Helper()
	script := `i=0; while ! [ -e "$LLMOS_JOB_DIR/enough" ]; do i=$((i+1)); echo "attempt $LLMOS_EPOCH line $i"; printf . >> "$LLMOS_JOB_DIR/at.$LLMOS_EPOCH"; sleep 0.05; done`
	response, err := c.API.SubmitJob(t.Context(), &pb.SubmitJobRequest{RequestId: t.Name(), Spec: &pb.JobSpec{Name: "count", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50,
		LostAfterMs: 15_000, Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"sh", "-c", script}, Resources: &pb.Resources{CpuMilli: 100}}}}})
	if err != nil {
		t.Fatal(err)
	}
	return response.JobId
}

// linesWritten returns how many lines the task of an attempt has written.
func linesWritten(c *testCluster, job string, attempt int) int {
	dots, _ := os.ReadFile(filepath.Join(c.SharedDir(), job, fmt.Sprintf("at.%d", attempt)))
	return len(dots)
}

// TestLogsSurviveHostLoss follows a job's log while killing a node with a log replica, the leader,
// the agent, and finally the whole host with its disk. No line may be duplicated, and only the last
// few seconds may be lost.
func TestLogsSurviveHostLoss(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 3, 4, "")
	job := submitCountingJob(t, c)
	task := c.waitForRunning(job).Tasks[0]
	if len(task.LogKeepers) != 2 {
		t.Fatalf("the task's log replicas are on the nodes %v, want 2 nodes", task.LogKeepers)
	}
	f := followLog(c.Ctx, t, c, job)
	more := func(after string) {
		t.Helper()
		from := linesWritten(c, job, 1)
		wait.For(t, "lines that were written after "+after, func() bool { return f.countLines(t, 1) > from })
	}
	more("the start")
	agentOf(c, task.LogKeepers[0]).Kill()
	more("a log replica's agent was killed")
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	leader.Kill()
	more("the leader was killed")
	host := agentOf(c, task.NodeId)
	host.Kill()
	killed := linesWritten(c, job, 1)
	wait.For(t, "the task to continue without its agent", func() bool { return linesWritten(c, job, 1) > killed })
	if err := host.Start(); err != nil {
		t.Fatal(err)
	}
	more("the agent was killed and started")
	const seconds = 5 // the task logs twenty lines per second
	wait.For(t, "ten seconds of log lines", func() bool { return linesWritten(c, job, 1) > 2*seconds*20 })
	host.KillHost()
	if err := os.RemoveAll(host.DataDir); err != nil {
		t.Fatal(err)
	}
	last := linesWritten(c, job, 1)
	wait.For(t, "the next attempt", func() bool { return f.countLines(t, 2) > 0 })
	if got := f.countLines(t, 1); got < last-seconds*20 || got > last+1 {
		t.Errorf("the lost host wrote %d lines and llmos logs -f printed %d, want all but the last %d seconds", last, got, seconds)
	}
	if err := os.WriteFile(filepath.Join(c.SharedDir(), job, "enough"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := <-f.done; err != nil {
		t.Errorf("llmos logs -f ended with %v, want exit code 0", err)
	}
	if got, want := f.countLines(t, 2), linesWritten(c, job, 2); got != want {
		t.Errorf("llmos logs -f printed %d lines of attempt 2, want %d", got, want)
	}
	if output := f.stderr.String(); !strings.Contains(output, "attempt 1 lost a node") || !strings.Contains(output, "was read from a replica") {
		t.Errorf("llmos logs -f printed %q to stderr, want notes about the lost node and the log replica", output)
	}
	s := runCLI(t, c, "logs", "--attempt", "1", "--tail", "2", job)
	end := 0
	if _, err := fmt.Sscanf(s.stdout, "attempt 1 line %d\nattempt 1 line %d\n", new(int), &end); err != nil || s.code != 0 || end < last-seconds*20 {
		t.Errorf("llmos logs --tail 2 returned %v, want lines near the lost host's last line %d", s, last)
	}
}

// TestLogFloodUsesBoundedDiskAndKeepsTail runs a task that prints 1 GB. The log must stay within
// its size limit on the task's node and on the replica nodes, and its last lines must be readable.
func TestLogFloodUsesBoundedDiskAndKeepsTail(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 3, "")
	s := runCLI(t, c, "run", "--name", "flood", "--wait", "--", "sh", "-c", "head -c 750000000 /dev/urandom | base64; echo the end")
	if s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	task := getTaskWithLogReplicas(t, c, "flood-1")
	const bound = 90 << 20 // The bound allows for 64 MiB of output, one more log segment, and encoding overhead.
	for _, id := range task.LogKeepers {
		replica := agentOf(c, id)
		wait.For(t, "the replication of the complete log", func() bool {
			left, err := os.ReadDir(filepath.Join(agentOf(c, task.NodeId).DataDir, "shipping"))
			return err == nil && len(left) == 0
		})
		if size := dirSize(filepath.Join(replica.DataDir, "logs")); size == 0 || size > bound {
			t.Errorf("%s stores %d bytes of log replicas, want 1 to %d", replica.Name, size, bound)
		}
	}
	host := agentOf(c, task.NodeId)
	host.KillHost()
	if err := os.RemoveAll(host.DataDir); err != nil {
		t.Fatal(err)
	}
	if s := runCLI(t, c, "logs", "--tail", "1", "flood"); s.stdout != "the end\n" || s.code != 0 {
		t.Errorf("llmos logs --tail 1 after the host loss printed %q (stderr: %q), want \"the end\"", s.stdout[max(0, len(s.stdout)-100):], s.stderr)
	}
}

func getTaskWithLogReplicas(t *testing.T, c *testCluster, job string) *pb.Task {
	t.Helper()
	v, err := c.API.GetJob(t.Context(), &pb.GetJobRequest{JobId: job})
	if err != nil || len(v.Tasks) == 0 || len(v.Tasks[0].LogKeepers) != 2 {
		t.Fatalf("GetJob() returned %v, %v; want a task with 2 log replicas", v, err)
	}
	return v.Tasks[0]
}

func dirSize(dir string) (size int64) {
	_ = filepath.WalkDir(dir, func(_ string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil
		}
		if info, err := e.Info(); err == nil {
			size += info.Size()
		}
		return nil
	})
	return size
}

// TestLogsAreReadFromS3AfterHostLoss stores logs in an S3 bucket. After the task's host is lost,
// another agent must serve the log from the bucket.
func TestLogsAreReadFromS3AfterHostLoss(t *testing.T) {
	skipIfShort(t)
	t.Setenv("LLMOS_LOG_STORE", fakes3.NewBucket(t))
	c := startCluster(t, 1, 2, "")
	job := submitCountingJob(t, c)
	task := c.waitForRunning(job).Tasks[0]
	if len(task.LogKeepers) != 0 {
		t.Errorf("the task has log replicas on the nodes %v, want none with a bucket", task.LogKeepers)
	}
	f := followLog(c.Ctx, t, c, job)
	wait.For(t, "twenty log lines", func() bool { return f.countLines(t, 1) > 20 })
	host := agentOf(c, task.NodeId)
	host.KillHost()
	if err := os.RemoveAll(host.DataDir); err != nil {
		t.Fatal(err)
	}
	last := linesWritten(c, job, 1)
	wait.For(t, "the next attempt", func() bool { return f.countLines(t, 2) > 0 })
	const seconds = 10
	if got := f.countLines(t, 1); got < last-seconds*20 || got > last+1 {
		t.Errorf("the lost host wrote %d lines and llmos logs -f printed %d, want all but the last %d seconds", last, got, seconds)
	}
	if err := f.cmd.Process.Signal(os.Interrupt); err != nil {
		t.Error(err)
	}
	if err := <-f.done; f.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGINT {
		t.Errorf("llmos logs -f ended with %v after Ctrl-C, want termination by SIGINT", err)
	}
}
