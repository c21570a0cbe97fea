package exec

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strconv"
	"strings"
	"testing"
)

// startExec starts an exec command in the task whose directory is dir.
func startExec(t *testing.T, dir string, b ExecRequest) *ExecSession {
	t.Helper()
	s, err := StartInTask(dir, b)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

// startLongRunningTask starts a task that runs until it is stopped.
func startLongRunningTask(t *testing.T) (d *Driver, h *Handle, dir string) {
	t.Helper()
	d = newTestDriver(t)
	dir = newTaskDir(t, d)
	spec := shellSpec(dir, "sleep 600")
	spec.Env = append(spec.Env, "COLOUR=blue")
	h = mustStartTask(t, d, dir, spec)
	waitForStatus(t, h, "a started process", func(s Status) bool { return s.Identity != nil })
	return d, h, dir
}

func TestExecHasTaskEnvStdioAndExitCode(t *testing.T) {
	_, _, dir := startLongRunningTask(t)
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", `read word; echo "$word $COLOUR $MORE"; pwd; echo oops >&2; exit 7`}, Env: []string{"MORE=x"}})
	if _, err := io.WriteString(s.Stdin, "hello\n"); err != nil {
		t.Fatal(err)
	}
	out, err := io.ReadAll(s.Stdout)
	if err != nil {
		t.Fatal(err)
	}
	if want := "hello blue x\n" + HomeDir(dir) + "\n"; string(out) != want {
		t.Errorf("the exec command printed %q to stdout, want %q", out, want)
	}
	if errs, _ := io.ReadAll(s.Stderr); string(errs) != "oops\n" {
		t.Errorf("the exec command printed %q to stderr, want \"oops\n\"", errs)
	}
	if code, err := s.Wait(); code != 7 || err != nil {
		t.Errorf("ExecSession.Wait() = %d, %v; want exit code 7", code, err)
	}
}

// An exec command is part of the task: it runs in the task's cgroup as a child of the task's shim.
func TestExecRunsInTaskCgroup(t *testing.T) {
	_, _, dir := startLongRunningTask(t)
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "cat /proc/self/cgroup; cat /proc/$(cat /proc/self/stat | cut -d' ' -f4)/cgroup"}})
	out, err := io.ReadAll(s.Stdout)
	if err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 && !bytes.Contains(out, []byte(testNodeID)) {
		t.Errorf("the exec command is in the cgroups\n%s\nwant a cgroup of the task", out)
	}
}

func TestExecAllocatesTerminal(t *testing.T) {
	_, _, dir := startLongRunningTask(t)
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "stty size; tty; read line; echo got $line; exit 3"}, Terminal: true, Rows: 40, Cols: 132})
	if _, err := io.WriteString(s.Stdin, "abc\n"); err != nil {
		t.Fatal(err)
	}
	out, _ := io.ReadAll(s.Stdout) // The read ends with EIO once no process has the terminal open.
	for _, want := range []string{"40 132", "/dev/pts/", "got abc"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("exec with a terminal printed %q, want it to contain %q", out, want)
		}
	}
	if code, _ := s.Wait(); code != 3 {
		t.Errorf("ExecSession.Wait() returned the exit code %d, want 3", code)
	}
}

// Closing the session kills the exec command, even if it ignores SIGHUP, and leaves the task
// running.
func TestExecHangupKillsCommandButNotTask(t *testing.T) {
	_, h, dir := startLongRunningTask(t)
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "trap '' HUP; echo $$; sleep 600"}})
	buf := make([]byte, 32)
	n, err := s.Stdout.Read(buf)
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(buf[:n])))
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
	waitForProcessExit(t, pid)
	select {
	case st := <-h.Updates():
		if st.Exit != nil {
			t.Errorf("the task ended with %+v after an exec hangup, want it still running", st.Exit)
		}
	default:
	}
}

// When a task ends, its exec commands are killed. They do not count as leftover processes of the
// task.
func TestStoppingTaskKillsExecCommands(t *testing.T) {
	_, h, dir := startLongRunningTask(t)
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "echo here; sleep 600"}})
	if _, err := s.Stdout.Read(make([]byte, 32)); err != nil {
		t.Fatal(err)
	}
	h.Stop()
	if code, err := s.Wait(); code != 128+9 || err != nil {
		t.Errorf("ExecSession.Wait() = %d, %v; want exit code 137 from SIGKILL", code, err)
	}
	end := waitForStatus(t, h, "an exit", func(s Status) bool { return s.Exit != nil })
	if end.Exit.State != Stopped || end.Exit.LeftoverTree {
		t.Errorf("the task ended with %+v, want state Stopped and no leftover processes", end.Exit)
	}
}

func TestExecInFinishedTaskFails(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	h := mustStartTask(t, d, dir, shellSpec(dir, "exit 0"))
	waitForStatus(t, h, "an exit", func(s Status) bool { return s.Exit != nil })
	if _, err := StartInTask(dir, ExecRequest{Command: []string{"true"}}); !errors.Is(err, ErrNoTask) {
		t.Errorf("StartInTask() for a finished task returned %v, want ErrNoTask", err)
	}
}

func TestExecReportsMissingProgram(t *testing.T) {
	_, _, dir := startLongRunningTask(t)
	_, err := StartInTask(dir, ExecRequest{Command: []string{"no-such-program"}})
	if code, ok := StartErrorCode(err); !ok || code != exitNotFound || !strings.Contains(err.Error(), `"no-such-program" was not found on node n1`) {
		t.Errorf("StartInTask() returned %v with the code %d, want a program-not-found error with code %d", err, code, exitNotFound)
	}
}
