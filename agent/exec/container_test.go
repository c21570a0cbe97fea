package exec

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/test/harness/rig"
)

// startContainerTask starts a task that runs a shell script in a container of the test image.
func startContainerTask(t *testing.T, d *Driver, e *testRuntime, dir, script string, change func(*Spec)) *Handle {
	t.Helper()
	spec := shellSpec(dir, script)
	spec.Image, spec.RuntimeSocket, spec.NodeID = rig.EngineImage, e.Socket, testNodeID
	spec.Env = []string{taskDirEnvPrefix + dir, "HOME=" + HomeDir(dir), "TMPDIR=/tmp"}
	if change != nil {
		change(&spec)
	}
	t.Cleanup(func() { e.removeLeftoverContainers(t, dir) })
	return mustStartTask(t, d, dir, spec)
}

// removeLeftoverContainers removes the task's leftover containers. Leftovers are an error unless
// the test has already failed.
func (e *testRuntime) removeLeftoverContainers(t *testing.T, dir string) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if n, err := removeContainersByLabel(ctx, e.client, taskDirLabel, dir, nil); err != nil || n > 0 && !t.Failed() {
		t.Errorf("the task left %d containers behind (error %v), want 0", n, err)
	}
}

func newContainerDriver(t *testing.T, e *testRuntime) *Driver {
	t.Helper()
	d := newTestDriver(t)
	d.cfg.RuntimeSocket = e.Socket
	return d
}

// TestExitedContainerIsNotReattached checks that the shim does not query the runtime about a
// container that has exited, because a runtime may still report it as running. The test provides no
// runtime client.
func TestExitedContainerIsNotReattached(t *testing.T) {
	ended := make(chan struct{})
	close(ended)
	for _, k := range []*containerTask{{initExited: ended}, {exited: ended}} {
		if output := k.reattach(); output != nil {
			t.Error("reattach() returned a stream for an exited container, want nil")
		}
	}
}

func TestContainerTaskGetsUserEnvAndDirectories(t *testing.T) {
	forEachRuntime(t, checkContainerRunsTask)
}

func checkContainerRunsTask(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	dir := newTaskDir(t, d)
	key, jobDir := filepath.Join(dir, "key"), t.TempDir()
	if err := os.WriteFile(key, []byte("secret\n"), 0o400); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(jobDir, "llmos"), []byte("#!/bin/sh\necho the program\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	h := startContainerTask(t, d, e, dir, `echo "$COLOUR"; sh "$LLMOS_PROGRAM"; id -u; pwd; cat `+key+`; echo mine > "$HOME/f"; echo temp > /tmp/t; cat "$TMPDIR/t"; echo shared > `+jobDir+`/s
		ls /proc/1/root/work 2>/dev/null; ls / | grep -c work; grep NoNewPrivs /proc/self/status; df /dev/shm | tail -n 1 | cut -c 1-50; echo oops >&2; echo "@llmos step=3 steps=4"; exit 3`, func(s *Spec) {
		s.Env, s.User, s.OwnedPaths, s.JobDir = append(s.Env, "COLOUR=blue", "LLMOS_PROGRAM="+jobDir+"/llmos"), "nobody", []string{key, jobDir}, jobDir
		s.MemoryBytes, s.CheckpointDir = 64<<20, "a/ckpt"
	})
	end := waitForTaskExit(t, h)
	out := readTaskLog(t, dir)
	if end.State != Failed || end.Code != 3 || end.Reason != "exit 3" || end.StartedMS == 0 {
		t.Errorf("the container task ended with %+v, want a failure with exit code 3 and a start time; output: %s", end, out)
	}
	for _, want := range []string{"blue\nthe program\n65534\n" + HomeDir(dir) + "\n", "oops\n", "secret\ntemp\n0\nNoNewPrivs:\t1\n", "65536"} {
		if !strings.Contains(out, want) {
			t.Errorf("the container task printed\n%s\nwant it to contain %q", out, want)
		}
	}
	if data, err := os.ReadFile(filepath.Join(HomeDir(dir), "f")); string(data) != "mine\n" {
		t.Errorf("file f in the task's home directory contains %q (error %v), want \"mine\n\"", data, err)
	}
	if info, err := os.Stat(filepath.Join(HomeDir(dir), "a/ckpt")); err != nil || !info.IsDir() {
		t.Errorf("Stat() of the checkpoint directory = %v, %v; want a directory", info, err)
	}
	if data, err := os.ReadFile(filepath.Join(jobDir, "s")); string(data) != "shared\n" {
		t.Errorf("file s in the job directory contains %q (error %v), want \"shared\n\"", data, err)
	}
}

func TestContainerEnforcesMemoryPIDAndDiskLimits(t *testing.T) {
	forEachRuntime(t, checkContainerLimitsAreEnforced)
}

func checkContainerLimitsAreEnforced(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	for _, c := range []struct {
		name, script, reason string
		change               func(*Spec)
	}{
		{"memory", "tail /dev/zero; exit 1", "OOM killed: 64 MiB limit", func(s *Spec) { s.MemoryBytes = 64 << 20 }},
		{"pids", `for i in $(seq 100); do sleep 600 & done; echo no`, "exit 2", func(s *Spec) { s.PIDLimit = 32 }},
		{"disk of the private folder", `head -c 30000000 /dev/zero > "$HOME/f"; sleep 600`, "exceeded its disk limit of 20 MiB", func(s *Spec) { s.DiskBytes = 20 << 20 }},
		{"disk of the image", `head -c 30000000 /dev/zero > /f; sleep 600`, "exceeded its disk limit of 20 MiB", func(s *Spec) { s.DiskBytes = 20 << 20 }},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			if end := waitForTaskExit(t, startContainerTask(t, d, e, dir, c.script, c.change)); end.State != Failed || end.Reason != c.reason {
				t.Errorf("the container task ended with %+v, want a failure with the reason %q; output: %s", end, c.reason, readTaskLog(t, dir))
			}
		})
	}
}

func TestStopEndsContainerTask(t *testing.T) { forEachRuntime(t, checkContainerIsStopped) }

func checkContainerIsStopped(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	t.Run("by its signal", func(t *testing.T) {
		dir := newTaskDir(t, d)
		h := startContainerTask(t, d, e, dir, `trap 'echo saved; exit 0' TERM; echo up; while :; do sleep 0.1; done`, nil)
		waitForTaskStart(t, h)
		waitForLog(t, dir, "up")
		h.Stop()
		if end := waitForTaskExit(t, h); end.State != Stopped || end.Code != 0 || !strings.Contains(readTaskLog(t, dir), "saved") {
			t.Errorf("the stopped container ended with %+v and printed %q, want state Stopped, code 0 and \"saved\"", end, readTaskLog(t, dir))
		}
	})
	t.Run("as a failure", func(t *testing.T) {
		dir := newTaskDir(t, d)
		h := startContainerTask(t, d, e, dir, `trap 'echo saved; exit 0' TERM; echo up; while :; do sleep 0.1; done`, nil)
		waitForTaskStart(t, h)
		waitForLog(t, dir, "up")
		h.StopAndFail("it does not answer")
		if end := waitForTaskExit(t, h); end.State != Failed || end.Code != 1 || end.Reason != "it does not answer" || !strings.Contains(readTaskLog(t, dir), "saved") {
			t.Errorf("the failed container ended with %+v and printed %q, want code 1, the given reason and \"saved\"",
				end, readTaskLog(t, dir))
		}
	})
	t.Run("by force", func(t *testing.T) {
		dir := newTaskDir(t, d)
		h := startContainerTask(t, d, e, dir, `trap "" TERM; (while :; do sleep 1; done) & echo up; while :; do sleep 1; done`, func(s *Spec) { s.GraceMS = 50 })
		waitForTaskStart(t, h)
		waitForLog(t, dir, "up")
		h.Stop()
		if end := waitForTaskExit(t, h); end.State != Stopped || end.Code != 137 {
			t.Errorf("the container ended with %+v, want state Stopped with code 137", end)
		}
		checkNoProcessesLeft(t, d, dir)
	})
}

func TestContainerStartFailureReportsCodeAndReason(t *testing.T) {
	forEachRuntime(t, checkContainerCannotStart)
}

func checkContainerCannotStart(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	foreign := filepath.Join(t.TempDir(), "llmos") // This file simulates a binary built for another C library.
	if program, err := os.ReadFile("/bin/sh"); err != nil {
		t.Fatal(err)
	} else if err := os.WriteFile(foreign, bytes.ReplaceAll(program, []byte("/ld-linux"), []byte("/ld-other")), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name   string
		change func(*Spec)
		code   int
		reason string
	}{
		{"no engine", func(s *Spec) { s.RuntimeSocket = "/no/such.sock" }, 125, "node n1 has no container runtime: no socket was found at /no/such.sock (start Docker or Podman, or select the socket with llmos agent --engine)"},
		{"no image", func(s *Spec) { s.Image = "localhost:9/no/such:1" }, 125, "registry localhost:9 is unreachable, and image localhost:9/no/such:1 is not on node n1: "},
		{"no command", func(s *Spec) { s.Command = nil }, 125, "the task has no command, and image " + rig.EngineImage + " has no default command"},
		{"command", func(s *Spec) { s.Command = []string{"pyhton"} }, 127, `command "pyhton" was not found in image ` + rig.EngineImage + ` on node n1`},
		{"path", func(s *Spec) { s.Command = []string{"/no/such"} }, 127, `command "/no/such" was not found in image ` + rig.EngineImage + ` on node n1`},
		{"not executable", func(s *Spec) { s.Command = []string{"/bin/plain"} }, 126, `command "/bin/plain" is not executable in image ` + rig.EngineImage + ` on node n1`},
		{"user", func(s *Spec) { s.User = "nobody-here" }, 125, `user "nobody-here" exists neither on node n1 nor in image ` + rig.EngineImage},
		{"llmos", func(s *Spec) {
			s.Env, s.Command = append(s.Env, "LLMOS_PROGRAM="+foreign), []string{foreign, "mpi-task"}
		}, 127,
			"the llmos binary, which launches the MPI ranks, cannot run in image " + rig.EngineImage + ", because the image has no glibc (/lib"},
		{"device", func(s *Spec) { s.Devices, s.DeviceIDs = []string{"/dev/nvidia0"}, []string{"GPU-1"} }, 125, "node n1 cannot attach device GPU-1 to a container: "},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			end := waitForTaskExit(t, startContainerTask(t, d, e, dir, "true", func(s *Spec) { s.RetryTimeoutMS = 1; c.change(s) }))
			if end.State != Failed || end.Code != c.code || !strings.HasPrefix(end.Reason, c.reason) || end.StartedMS != 0 {
				t.Errorf("the container task ended with %+v, want a start failure with code %d and the reason %q", end, c.code, c.reason)
			}
			if away := c.name == "no engine" || c.name == "no image"; end.Blameless != away {
				t.Errorf("the start failure has Blameless = %v, want %v", end.Blameless, away)
			}
			if out := readTaskLog(t, dir); !strings.Contains(out, end.Reason) {
				t.Errorf("the task log is %q, want it to contain the failure reason %q", out, end.Reason)
			}
		})
	}
}

// A container task must survive a restart of the agent and a restart of the container runtime.
func TestContainerSurvivesAgentAndRuntimeRestart(t *testing.T) {
	forEachRuntime(t, checkContainerSurvivesRestarts)
}

func checkContainerSurvivesRestarts(t *testing.T, e *testRuntime) {
	first := newContainerDriver(t, e)
	dir := newTaskDir(t, first)
	h := startContainerTask(t, first, e, dir, `echo up; until [ -e "$HOME/go" ]; do sleep 0.05; done; echo gone on; exit 5`, nil)
	id := waitForTaskStart(t, h)
	waitForLog(t, dir, "up")
	h.Detach()
	first.Close()
	e.Stop()
	if err := e.Start(context.Background()); err != nil {
		t.Fatal(err)
	}
	d := newContainerDriver(t, e)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	again, err := d.AdoptTask(ctx, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer again.Detach()
	if now := waitForTaskStart(t, again); now != id {
		t.Errorf("the adopted container has the identity %+v, want the original %+v", now, id)
	}
	if usage, ok := d.NewUsageMeter().Read(dir, id.Cgroup); !ok || usage.MemoryBytes == 0 || !usage.Disk.Known || !usage.Network.Known {
		t.Errorf("UsageMeter.Read() = %+v, %v; want memory, disk and network usage", usage, ok)
	}
	if owner, ok := LoadProcessOwners([]string{dir}).TaskDir(id.PID); !ok || owner != dir {
		t.Errorf("TaskDir(%d) for the container's process = %q, want %q", id.PID, owner, dir)
	}
	waitForLog(t, dir, "closed the task's output stream")
	if err := os.WriteFile(filepath.Join(HomeDir(dir), "go"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if end := waitForTaskExit(t, again); end.Code != 5 || !strings.Contains(readTaskLog(t, dir), "gone on") {
		t.Errorf("the adopted container ended with %+v and printed %q, want code 5 and \"gone on\"", end, readTaskLog(t, dir))
	}
}

// A dead shim's container is removed when the agent adopts the task or when the agent starts.
func TestContainerOfDeadShimIsRemoved(t *testing.T) {
	forEachRuntime(t, checkContainerIsRemovedAfterShimDies)
}

func checkContainerIsRemovedAfterShimDies(t *testing.T, e *testRuntime) {
	for _, way := range []string{"adopt", "sweep"} {
		t.Run(way, func(t *testing.T) {
			d := newContainerDriver(t, e)
			dir := newTaskDir(t, d)
			h := startContainerTask(t, d, e, dir, `sleep 600`, nil)
			id := waitForTaskStart(t, h)
			h.Detach()
			var c shimClaim
			if _, err := readJSON(dir, claimFile, &c); err != nil {
				t.Fatal(err)
			}
			if err := unix.Kill(c.PID, unix.SIGKILL); err != nil {
				t.Fatal(err)
			}
			waitForProcessExit(t, c.PID)
			ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
			defer cancel()
			if way == "adopt" {
				if _, err := d.AdoptTask(ctx, dir); !errors.Is(err, ErrShimDied) {
					t.Errorf("AdoptTask() returned %v, want ErrShimDied", err)
				}
			} else {
				d.RemoveStaleResources()
				d.Close() // Close waits for the cleanup.
			}
			waitForProcessExit(t, id.PID)
			if _, err := e.client.Inspect(ctx, id.Container); !docker.IsNotFound(err) {
				t.Errorf("Inspect() of the dead shim's container returned %v, want a not-found error", err)
			}
		})
	}
}

func TestExecRunsInsideTaskContainer(t *testing.T) { forEachRuntime(t, checkExecRunsInContainer) }

func checkExecRunsInContainer(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	dir := newTaskDir(t, d)
	h := startContainerTask(t, d, e, dir, `echo up; sleep 600`, func(s *Spec) { s.User = "nobody" })
	waitForTaskStart(t, h)
	s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", `read word; echo "$word $HOME $MORE"; id -u; echo oops >&2; exit 7`}, Env: []string{"MORE=x"}})
	if _, err := io.WriteString(s.Stdin, "hello\n"); err != nil {
		t.Fatal(err)
	}
	out, _ := io.ReadAll(s.Stdout)
	errs, _ := io.ReadAll(s.Stderr)
	if want := "hello " + HomeDir(dir) + " x\n65534\n"; string(out) != want || string(errs) != "oops\n" {
		t.Errorf("exec in the container printed stdout %q and stderr %q, want %q and \"oops\n\"", out, errs, want)
	}
	if code, err := s.Wait(); code != 7 || err != nil {
		t.Errorf("ExecSession.Wait() = %d, %v; want exit code 7", code, err)
	}
	s = startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", `tty; until [ "$(stty size)" = "30 100" ]; do sleep 0.05; done; echo as large; sleep 600`}, Terminal: true, Rows: 30, Cols: 100})
	if message := readUntil(t, s.Stdout, "as large"); !strings.Contains(message, "/dev/pts/") {
		t.Errorf("exec with a terminal printed %q, want a /dev/pts/ path", message)
	}
	s.Close()
	h.Stop()
	if end := waitForTaskExit(t, h); end.State != Stopped {
		t.Errorf("the container task ended with %+v, want state Stopped", end)
	}
	checkNoProcessesLeft(t, d, dir)
}

// readUntil reads from r until the output contains text.
func readUntil(t *testing.T, r io.Reader, text string) (output string) {
	t.Helper()
	var message strings.Builder
	for buf := make([]byte, 256); !strings.Contains(message.String(), text); {
		n, err := r.Read(buf)
		message.Write(buf[:n])
		if err != nil {
			t.Fatalf("reading the output returned %q and then %v, want it to contain %q", message.String(), err, text)
		}
	}
	return message.String()
}
