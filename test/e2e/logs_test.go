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
	"llmos/test/fakes3"
	"llmos/test/rig"
)

// follower is a running `llmos logs -f` process that follows the job created by counting.
type follower struct {
	mu    sync.Mutex
	lines []string // lines of standard output
	errs  strings.Builder
	cmd   *exec.Cmd
	done  chan error
}

func follow(ctx context.Context, t *testing.T, c *rig.Cluster, job string) *follower {
	t.Helper()
	f := &follower{cmd: c.Command(ctx, "logs", "-f", job), done: make(chan error, 1)}
	f.cmd.Stderr = &f.errs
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

// heard reports whether any log line has arrived.
func (f *follower) heard() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.lines) > 0
}

// counted returns how many numbered lines of an attempt have arrived. It fails the test if a line
// is missing or duplicated.
func (f *follower) counted(t *testing.T, attempt int) (n int) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	prefix := fmt.Sprintf("attempt %d line ", attempt)
	for _, line := range f.lines {
		if digits, ok := strings.CutPrefix(line, prefix); ok {
			if got, err := strconv.Atoi(digits); err != nil || got != n+1 {
				t.Fatalf("after line %d of attempt %d comes %q", n, attempt, line)
			}
			n++
		}
	}
	return n
}

// counting submits a job that logs twenty numbered lines per second until the file `enough` exists.
// After each line, the task appends a dot to a file in the shared directory.
func counting(t *testing.T, c *rig.Cluster) (id string) {
	t.Helper()
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	script := `i=0; while ! [ -e "$LLMOS_JOB_DIR/enough" ]; do i=$((i+1)); echo "attempt $LLMOS_EPOCH line $i"; printf . >> "$LLMOS_JOB_DIR/at.$LLMOS_EPOCH"; sleep 0.05; done`
	answer, err := cl.SubmitJob(t.Context(), &pb.SubmitJobRequest{RequestId: t.Name(), Spec: &pb.JobSpec{Name: "count", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50,
		LostAfterMs: 15_000, Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"sh", "-c", script}, Resources: &pb.Resources{CpuMilli: 100}}}}})
	if err != nil {
		t.Fatal(err)
	}
	return answer.JobId
}

// written returns how many lines the task of an attempt has written.
func written(c *rig.Cluster, job string, attempt int) int {
	dots, _ := os.ReadFile(filepath.Join(c.SharedDir(), job, fmt.Sprintf("at.%d", attempt)))
	return len(dots)
}

// placed waits until the task of a job's latest attempt is running, and returns it.
func placed(t *testing.T, c *rig.Cluster, job string) (task *pb.Task) {
	t.Helper()
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	waitFor(t, "the task to run", func() bool {
		v, err := cl.GetJob(t.Context(), &pb.GetJobRequest{JobId: job})
		if err != nil || len(v.Tasks) == 0 || v.Tasks[0].State != pb.TaskState_TASK_STATE_RUNNING {
			return false
		}
		task = v.Tasks[0]
		return true
	})
	return task
}

// TestLogsSurviveHostLoss follows a job's log while killing a node with a log replica, the leader,
// the agent, and finally the whole host with its disk. No line may be duplicated, and only the last
// few seconds may be lost.
func TestLogsSurviveHostLoss(t *testing.T) {
	slow(t)
	ctx, c := start(t, 3, 4, "")
	job := counting(t, c)
	task := placed(t, c, job)
	if len(task.LogKeepers) != 2 {
		t.Fatalf("the log is kept by %v", task.LogKeepers)
	}
	f := follow(ctx, t, c, job)
	more := func(after string) {
		t.Helper()
		from := written(c, job, 1)
		waitFor(t, "lines that were written after "+after, func() bool { return f.counted(t, 1) > from })
	}
	more("the start")
	agentOf(c, task.LogKeepers[0]).Kill()
	more("a keeper was killed")
	leader, err := c.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	leader.Kill()
	more("the leader was killed")
	host := agentOf(c, task.NodeId)
	host.Kill()
	killed := written(c, job, 1)
	waitFor(t, "the task to go on without its agent", func() bool { return written(c, job, 1) > killed })
	if err := host.Start(); err != nil {
		t.Fatal(err)
	}
	more("the agent was killed and started")
	const seconds = 5 // the task logs twenty lines per second
	waitFor(t, "a log of some length", func() bool { return written(c, job, 1) > 2*seconds*20 })
	host.KillHost()
	if err := os.RemoveAll(host.DataDir); err != nil {
		t.Fatal(err)
	}
	last := written(c, job, 1)
	waitFor(t, "the next attempt", func() bool { return f.counted(t, 2) > 0 })
	if got := f.counted(t, 1); got < last-seconds*20 || got > last+1 {
		t.Errorf("of the %d lines of the lost host %d are read", last, got)
	}
	if err := os.WriteFile(filepath.Join(c.SharedDir(), job, "enough"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := <-f.done; err != nil {
		t.Errorf("the follow ended with %v", err)
	}
	if got, want := f.counted(t, 2), written(c, job, 2); got != want {
		t.Errorf("of the %d lines of attempt 2 %d are read", want, got)
	}
	if said := f.errs.String(); !strings.Contains(said, "attempt 1 lost a node") || !strings.Contains(said, "was read from a replica") {
		t.Errorf("it said %q", said)
	}
	s := llmos(t, c, "logs", "--attempt", "1", "--tail", "2", job)
	end := 0
	if _, err := fmt.Sscanf(s.out, "attempt 1 line %d\nattempt 1 line %d\n", new(int), &end); err != nil || s.code != 0 || end < last-seconds*20 {
		t.Errorf("of %d lines the lost host's log ends with %q %s", last, s.out, s.err)
	}
}

// TestLogFloodUsesBoundedDiskAndKeepsTail runs a task that prints 1 GB. The log must stay within
// its size limit on the task's node and on the replica nodes, and its last lines must be readable.
func TestLogFloodUsesBoundedDiskAndKeepsTail(t *testing.T) {
	slow(t)
	_, c := start(t, 1, 3, "")
	s := llmos(t, c, "run", "--name", "flood", "--wait", "--", "sh", "-c", "head -c 750000000 /dev/urandom | base64; echo the end")
	if s.code != 0 {
		t.Fatal(s.err)
	}
	task := ended(t, c, "flood-1")
	const bound = 90 << 20 // The bound allows for 64 MiB of output, one more log segment, and encoding overhead.
	for _, id := range task.LogKeepers {
		keeper := agentOf(c, id)
		waitFor(t, "the end of the log at its keeper", func() bool {
			left, err := os.ReadDir(filepath.Join(agentOf(c, task.NodeId).DataDir, "shipping"))
			return err == nil && len(left) == 0
		})
		if size := folderBytes(filepath.Join(keeper.DataDir, "logs")); size == 0 || size > bound {
			t.Errorf("%s keeps %d bytes, at most %d", keeper.Name, size, bound)
		}
	}
	host := agentOf(c, task.NodeId)
	host.KillHost()
	if err := os.RemoveAll(host.DataDir); err != nil {
		t.Fatal(err)
	}
	if s := llmos(t, c, "logs", "--tail", "1", "flood"); s.out != "the end\n" || s.code != 0 {
		t.Errorf("with its host gone the log ends with %q %s", s.out[max(0, len(s.out)-100):], s.err)
	}
}

func ended(t *testing.T, c *rig.Cluster, job string) *pb.Task {
	t.Helper()
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	v, err := cl.GetJob(t.Context(), &pb.GetJobRequest{JobId: job})
	if err != nil || len(v.Tasks) == 0 || len(v.Tasks[0].LogKeepers) != 2 {
		t.Fatalf("%v %v", v, err)
	}
	return v.Tasks[0]
}

func folderBytes(dir string) (size int64) {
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
	slow(t)
	t.Setenv("LLMOS_LOG_STORE", fakes3.NewBucket(t))
	ctx, c := start(t, 1, 2, "")
	job := counting(t, c)
	task := placed(t, c, job)
	if len(task.LogKeepers) != 0 {
		t.Errorf("nodes keep the log too: %v", task.LogKeepers)
	}
	f := follow(ctx, t, c, job)
	waitFor(t, "some lines", func() bool { return f.counted(t, 1) > 20 })
	host := agentOf(c, task.NodeId)
	host.KillHost()
	if err := os.RemoveAll(host.DataDir); err != nil {
		t.Fatal(err)
	}
	last := written(c, job, 1)
	waitFor(t, "the next attempt", func() bool { return f.counted(t, 2) > 0 })
	const seconds = 10
	if got := f.counted(t, 1); got < last-seconds*20 || got > last+1 {
		t.Errorf("of the %d lines of the lost host %d are read", last, got)
	}
	if err := f.cmd.Process.Signal(os.Interrupt); err != nil {
		t.Error(err)
	}
	if err := <-f.done; f.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGINT {
		t.Errorf("interrupted, it ended with %v", err)
	}
}
