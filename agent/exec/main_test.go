package exec

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/tasklog"
	"llmos/test/harness/rig/apptainer"
	"llmos/test/harness/rig/oldkernel"
	"llmos/test/harness/wait"
)

// TestMain lets the test binary also act as the shim, as the llmos binary does.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "shim" {
		os.Exit(ShimMain(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == oldkernel.Subcommand {
		os.Exit(oldkernel.Main(os.Args[2:]))
	}
	if apptainer.Invoked() {
		os.Exit(apptainer.Main())
	}
	code := m.Run()
	stopRuntimes()
	os.Exit(code)
}

const testTimeout = time.Minute

// testNodeID is random because cgroups are shared by the whole machine, and a driver removes the
// empty cgroups of its node that other drivers created.
var testNodeID = fmt.Sprintf("n-test%08x", rand.Uint32())

func newTestDriver(t *testing.T) *Driver {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	d := NewDriver(DriverConfig{Self: self, Args: []string{"shim"}, NodeID: testNodeID, WarmShims: 1, Log: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() { d.Close(); d.RemoveStaleResources() })
	return d
}

// newTaskDir creates a task directory. The task's processes are killed when the test ends.
func newTaskDir(t *testing.T, d *Driver) string {
	t.Helper()
	dir := t.TempDir()
	t.Cleanup(func() {
		if HasExited(dir) {
			return // The task's claim file may still name the shim, but the shim returns to the pool and must not be killed.
		}
		var c shimClaim
		if found, _ := readJSON(dir, claimFile, &c); found && !c.Canceled {
			if held, _ := isClaimLocked(dir); held {
				procfs.KillIf(c.PID, func() bool { s, err := procfs.ReadStat(c.PID); return err == nil && s.StartTicks == c.StartTicks })
			}
		}
		if err := d.cleanUpDeadShim(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}

func shellSpec(dir, script string) Spec {
	return Spec{TaskID: "t-1.e1.r0", NodeName: "n1", Command: []string{"/bin/sh", "-c", script},
		Env: []string{"PATH=/usr/bin:/bin", taskDirEnvPrefix + dir}, GraceMS: 5000}
}

func mustStartTask(t *testing.T, d *Driver, dir string, spec Spec) *Handle {
	t.Helper()
	h, err := d.StartTask(dir, spec)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Detach)
	return h
}

// waitForStatus reads statuses until one satisfies ok.
func waitForStatus(t *testing.T, h *Handle, what string, ok func(Status) bool) Status {
	t.Helper()
	return wait.Receive(t, "the task status with "+what, h.Updates(), ok)
}

func waitForTaskStart(t *testing.T, h *Handle) TaskIdentity {
	t.Helper()
	return *waitForStatus(t, h, "a started process", func(s Status) bool { return s.Identity != nil || s.Exit != nil }).Identity
}

func waitForTaskExit(t *testing.T, h *Handle) Exit {
	t.Helper()
	return *waitForStatus(t, h, "an exit", func(s Status) bool { return s.Exit != nil }).Exit
}

// readTaskLog returns a task's whole log: first standard output, then standard error. The order
// between the two streams is not defined.
func readTaskLog(t *testing.T, dir string) string {
	t.Helper()
	r := tasklog.NewReader(dir, 0)
	defer r.Close()
	var stdout, stderr strings.Builder
	for {
		c, ok, err := r.Next()
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return stdout.String() + stderr.String()
		}
		if c.Stderr {
			stderr.Write(c.Data)
		} else {
			stdout.Write(c.Data)
		}
	}
}

// waitForLog waits until a task's log contains text, and returns the log.
func waitForLog(t *testing.T, dir, text string) (logText string) {
	t.Helper()
	var out string
	wait.NoError(t, func() error {
		out = readTaskLog(t, dir)
		if !strings.Contains(out, text) {
			return fmt.Errorf("the task log is %q, want it to contain %q", out, text)
		}
		return nil
	})
	return out
}

func waitForProcessExit(t *testing.T, pid int) {
	t.Helper()
	exited := make(chan bool, 1)
	go func() {
		procfs.WaitForExit(pid)
		exited <- true
	}()
	wait.Receive(t, fmt.Sprintf("the exit of process %d", pid), exited, nil)
}

func TestTaskExitStateAndOutputAreRecorded(t *testing.T) {
	d := newTestDriver(t)
	for _, c := range []struct {
		name, script string
		state        ExitState
		code, signal int
		out          string
	}{
		{"success", "echo hello; echo oops >&2", Succeeded, 0, 0, "hello\noops\n"},
		{"failure", "exit 3", Failed, 3, 0, ""},
		{"signal", "kill -KILL $$", Failed, 137, 9, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			e := waitForTaskExit(t, mustStartTask(t, d, dir, shellSpec(dir, c.script)))
			if e.State != c.state || e.Code != c.code || e.Signal != c.signal || e.StartedMS == 0 || e.EndedMS < e.StartedMS {
				t.Fatalf("the task ended with %+v, want state %v, code %d, signal %d and start and end times",
					e, c.state, c.code, c.signal)
			}
			if out := readTaskLog(t, dir); out != c.out {
				t.Fatalf("the task printed %q, want %q", out, c.out)
			}
			recorded, err := ReadExit(dir)
			if err != nil || *recorded != e {
				t.Fatalf("ReadExit() = %+v, %v; want the reported exit %+v", recorded, err, e)
			}
		})
	}
}

func TestTaskDoesNotInheritAgentEnvironment(t *testing.T) {
	t.Setenv("AGENT_SECRET", "hidden")
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "")
	spec.Command = []string{"env"}
	spec.Env = append(spec.Env, "A=1", "B=x y")
	waitForTaskExit(t, mustStartTask(t, d, dir, spec))
	want := strings.Join(spec.Env, "\n") + "\n"
	if got := readTaskLog(t, dir); got != want {
		t.Fatalf("the task's environment is\n%s\nwant\n%s", got, want)
	}
}

func TestStartFailureReportsExitCodeAndReason(t *testing.T) {
	d := newTestDriver(t)
	plain := filepath.Join(t.TempDir(), "plain")
	if err := os.WriteFile(plain, []byte("x"), 0o644); err != nil {
		t.Fatal(err)
	}
	orphan := filepath.Join(t.TempDir(), "orphan")
	if err := os.WriteFile(orphan, []byte("#!/no/such/interpreter\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	text := filepath.Join(t.TempDir(), "text")
	if err := os.WriteFile(text, []byte("hello"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		change func(*Spec)
		code   int
		reason string
	}{
		{"workdir", func(s *Spec) { s.Workdir = "/no/such" }, 125, "working directory /no/such does not exist on node n1"},
		{"workdir is a file", func(s *Spec) { s.Workdir = plain }, 125, "working directory " + plain + " on node n1 is not a directory"},
		{"command", func(s *Spec) { s.Command = []string{"pyhton", "train.py"} }, 127, `command "pyhton" was not found on node n1 (PATH=/usr/bin:/bin)`},
		{"path", func(s *Spec) { s.Command = []string{"/no/such"} }, 127, `command "/no/such" was not found on node n1`},
		{"not executable", func(s *Spec) { s.Command = []string{plain} }, 126, `command "` + plain + `" is not executable on node n1`},
		{"interpreter", func(s *Spec) { s.Command = []string{orphan} }, 127,
			`command "` + orphan + `" on node n1 requires an interpreter that does not exist (see the first line of ` + orphan + ")"},
		{"no program", func(s *Spec) { s.Command = []string{text} }, 126, `command "` + text + `" on node n1 is not a valid executable for this machine; a script must start with #!`},
		{"user", func(s *Spec) { s.User = "nobody-here" }, 125, `user "nobody-here" does not exist on node n1`},
		{"no command", func(s *Spec) { s.Command = nil }, 125, "the task has no command"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			spec := shellSpec(dir, "true")
			c.change(&spec)
			e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
			if e.State != Failed || e.Code != c.code || e.Reason != c.reason || e.StartedMS != 0 {
				t.Fatalf("the task ended with %+v, want a start failure with code %d and the reason %q", e, c.code, c.reason)
			}
			if out := readTaskLog(t, dir); !strings.Contains(out, e.Reason) {
				t.Errorf("the task log is %q, want it to contain the failure reason %q", out, e.Reason)
			}
		})
	}
}
