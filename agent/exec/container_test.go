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
	"llmos/test/rig"
)

// contain starts a task that runs a shell script in a container of the test image.
func contain(t *testing.T, d *Driver, e *testEngine, dir, script string, change func(*Spec)) *Handle {
	t.Helper()
	spec := shell(dir, script)
	spec.Image, spec.RuntimeSocket, spec.NodeID = rig.EngineImage, e.Socket, testNodeID
	spec.Env = []string{taskDirEnvPrefix + dir, "HOME=" + HomeDir(dir), "TMPDIR=/tmp"}
	if change != nil {
		change(&spec)
	}
	t.Cleanup(func() { e.clear(t, dir) })
	return start(t, d, dir, spec)
}

// clear removes the task's leftover containers. Leftovers are an error unless the test has already
// failed.
func (e *testEngine) clear(t *testing.T, dir string) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	if n, err := removeContainersByLabel(ctx, e.client, taskDirLabel, dir, nil); err != nil || n > 0 && !t.Failed() {
		t.Errorf("%d containers were left of the task (%v)", n, err)
	}
}

func containerDriver(t *testing.T, e *testEngine) *Driver {
	t.Helper()
	d := testDriver(t)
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
			t.Error("it is attached to again")
		}
	}
}

func TestContainerTaskGetsUserEnvAndDirectories(t *testing.T) {
	eachEngine(t, checkContainerRunsTheTask)
}

func checkContainerRunsTheTask(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
	dir := taskDir(t, d)
	key, jobDir := filepath.Join(dir, "key"), t.TempDir()
	if err := os.WriteFile(key, []byte("secret\n"), 0o400); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(jobDir, "llmos"), []byte("#!/bin/sh\necho the program\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	h := contain(t, d, e, dir, `echo "$COLOUR"; sh "$LLMOS_PROGRAM"; id -u; pwd; cat `+key+`; echo mine > "$HOME/f"; echo temp > /tmp/t; cat "$TMPDIR/t"; echo shared > `+jobDir+`/s
		ls /proc/1/root/work 2>/dev/null; ls / | grep -c work; grep NoNewPrivs /proc/self/status; df /dev/shm | tail -n 1 | cut -c 1-50; echo oops >&2; echo "@llmos step=3 steps=4"; exit 3`, func(s *Spec) {
		s.Env, s.User, s.OwnedPaths, s.JobDir = append(s.Env, "COLOUR=blue", "LLMOS_PROGRAM="+jobDir+"/llmos"), "nobody", []string{key, jobDir}, jobDir
		s.MemoryBytes, s.CheckpointDir = 64<<20, "a/ckpt"
	})
	end := awaitExit(t, h)
	out := output(t, dir)
	if end.State != Failed || end.Code != 3 || end.Reason != "exit 3" || end.StartedMS == 0 {
		t.Errorf("got %+v, said %s", end, out)
	}
	for _, want := range []string{"blue\nthe program\n65534\n" + HomeDir(dir) + "\n", "oops\n", "secret\ntemp\n0\nNoNewPrivs:\t1\n", "65536"} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing in\n%s", want, out)
		}
	}
	if data, err := os.ReadFile(filepath.Join(HomeDir(dir), "f")); string(data) != "mine\n" {
		t.Errorf("the private folder holds %q (%v)", data, err)
	}
	if info, err := os.Stat(filepath.Join(HomeDir(dir), "a/ckpt")); err != nil || !info.IsDir() {
		t.Errorf("the folder of checkpoints: %v", err)
	}
	if data, err := os.ReadFile(filepath.Join(jobDir, "s")); string(data) != "shared\n" {
		t.Errorf("the job's folder holds %q (%v)", data, err)
	}
}

func TestContainerEnforcesMemoryPIDAndDiskLimits(t *testing.T) {
	eachEngine(t, checkContainerIsHeldToItsLimits)
}

func checkContainerIsHeldToItsLimits(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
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
			dir := taskDir(t, d)
			if end := awaitExit(t, contain(t, d, e, dir, c.script, c.change)); end.State != Failed || end.Reason != c.reason {
				t.Errorf("got %+v, want %q; said %s", end, c.reason, output(t, dir))
			}
		})
	}
}

func TestStopEndsContainerTask(t *testing.T) { eachEngine(t, checkContainerIsStopped) }

func checkContainerIsStopped(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
	t.Run("by its signal", func(t *testing.T) {
		dir := taskDir(t, d)
		h := contain(t, d, e, dir, `trap 'echo saved; exit 0' TERM; echo up; while :; do sleep 0.1; done`, nil)
		awaitStart(t, h)
		waitOutput(t, dir, "up")
		h.Stop()
		if end := awaitExit(t, h); end.State != Stopped || end.Code != 0 || !strings.Contains(output(t, dir), "saved") {
			t.Errorf("got %+v, said %s", end, output(t, dir))
		}
	})
	t.Run("as a failure", func(t *testing.T) {
		dir := taskDir(t, d)
		h := contain(t, d, e, dir, `trap 'echo saved; exit 0' TERM; echo up; while :; do sleep 0.1; done`, nil)
		awaitStart(t, h)
		waitOutput(t, dir, "up")
		h.StopAndFail("it does not answer")
		if end := awaitExit(t, h); end.State != Failed || end.Code != 1 || end.Reason != "it does not answer" || !strings.Contains(output(t, dir), "saved") {
			t.Errorf("got %+v, said %s", end, output(t, dir))
		}
	})
	t.Run("by force", func(t *testing.T) {
		dir := taskDir(t, d)
		h := contain(t, d, e, dir, `trap "" TERM; (while :; do sleep 1; done) & echo up; while :; do sleep 1; done`, func(s *Spec) { s.GraceMS = 50 })
		awaitStart(t, h)
		waitOutput(t, dir, "up")
		h.Stop()
		if end := awaitExit(t, h); end.State != Stopped || end.Code != 137 {
			t.Errorf("got %+v", end)
		}
		gone(t, d, dir)
	})
}

func TestContainerStartFailureReportsCodeAndReason(t *testing.T) {
	eachEngine(t, checkContainerCannotStart)
}

func checkContainerCannotStart(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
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
			dir := taskDir(t, d)
			end := awaitExit(t, contain(t, d, e, dir, "true", func(s *Spec) { s.RetryTimeoutMS = 1; c.change(s) }))
			if end.State != Failed || end.Code != c.code || !strings.HasPrefix(end.Reason, c.reason) || end.StartedMS != 0 {
				t.Errorf("got %+v, want code %d and %q", end, c.code, c.reason)
			}
			if away := c.name == "no engine" || c.name == "no image"; end.Blameless != away {
				t.Errorf("blameless %v, want %v", end.Blameless, away)
			}
			if out := output(t, dir); !strings.Contains(out, end.Reason) {
				t.Errorf("the log says %q and not why", out)
			}
		})
	}
}

// A container task must survive a restart of the agent and a restart of the container runtime.
func TestContainerSurvivesAgentAndRuntimeRestart(t *testing.T) {
	eachEngine(t, checkContainerOutlivesItsDriverAndItsEngine)
}

func checkContainerOutlivesItsDriverAndItsEngine(t *testing.T, e *testEngine) {
	first := containerDriver(t, e)
	dir := taskDir(t, first)
	h := contain(t, first, e, dir, `echo up; until [ -e "$HOME/go" ]; do sleep 0.05; done; echo gone on; exit 5`, nil)
	id := awaitStart(t, h)
	waitOutput(t, dir, "up")
	h.Detach()
	first.Close()
	e.Stop()
	if err := e.Start(context.Background()); err != nil {
		t.Fatal(err)
	}
	d := containerDriver(t, e)
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	again, err := d.AdoptTask(ctx, dir)
	if err != nil {
		t.Fatal(err)
	}
	defer again.Detach()
	if now := awaitStart(t, again); now != id {
		t.Errorf("adopted %+v, started %+v", now, id)
	}
	if usage, ok := d.NewUsageMeter().Read(dir, id.Cgroup); !ok || usage.MemoryBytes == 0 || !usage.Disk.Known || !usage.Network.Known {
		t.Errorf("usage %+v, known %v", usage, ok)
	}
	if owner, ok := LoadProcessOwners([]string{dir}).TaskDir(id.PID); !ok || owner != dir {
		t.Errorf("process %d of the container belongs to %q", id.PID, owner)
	}
	waitOutput(t, dir, "closed the task's output stream")
	if err := os.WriteFile(filepath.Join(HomeDir(dir), "go"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if end := awaitExit(t, again); end.Code != 5 || !strings.Contains(output(t, dir), "gone on") {
		t.Errorf("got %+v, said %s", end, output(t, dir))
	}
}

// A dead shim's container is removed when the agent adopts the task or when the agent starts.
func TestContainerOfDeadShimIsRemoved(t *testing.T) {
	eachEngine(t, checkContainerOfADeadShimIsRemoved)
}

func checkContainerOfADeadShimIsRemoved(t *testing.T, e *testEngine) {
	for _, way := range []string{"adopt", "sweep"} {
		t.Run(way, func(t *testing.T) {
			d := containerDriver(t, e)
			dir := taskDir(t, d)
			h := contain(t, d, e, dir, `sleep 600`, nil)
			id := awaitStart(t, h)
			h.Detach()
			var c shimClaim
			if _, err := readJSON(dir, claimFile, &c); err != nil {
				t.Fatal(err)
			}
			if err := unix.Kill(c.PID, unix.SIGKILL); err != nil {
				t.Fatal(err)
			}
			waitGone(t, c.PID)
			ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
			defer cancel()
			if way == "adopt" {
				if _, err := d.AdoptTask(ctx, dir); !errors.Is(err, ErrShimDied) {
					t.Errorf("adopt: %v", err)
				}
			} else {
				d.RemoveStaleResources()
				d.Close() // Close waits for the cleanup.
			}
			waitGone(t, id.PID)
			if _, err := e.client.Inspect(ctx, id.Container); !docker.IsNotFound(err) {
				t.Errorf("the container is still there (%v)", err)
			}
		})
	}
}

func TestExecRunsInsideTaskContainer(t *testing.T) { eachEngine(t, checkCommandBesideAContainer) }

func checkCommandBesideAContainer(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
	dir := taskDir(t, d)
	h := contain(t, d, e, dir, `echo up; sleep 600`, func(s *Spec) { s.User = "nobody" })
	awaitStart(t, h)
	s := enter(t, dir, ExecRequest{Command: []string{"sh", "-c", `read word; echo "$word $HOME $MORE"; id -u; echo oops >&2; exit 7`}, Env: []string{"MORE=x"}})
	if _, err := io.WriteString(s.Stdin, "hello\n"); err != nil {
		t.Fatal(err)
	}
	out, _ := io.ReadAll(s.Stdout)
	errs, _ := io.ReadAll(s.Stderr)
	if want := "hello " + HomeDir(dir) + " x\n65534\n"; string(out) != want || string(errs) != "oops\n" {
		t.Errorf("said %q and %q, want %q", out, errs, want)
	}
	if code, err := s.Wait(); code != 7 || err != nil {
		t.Errorf("exit code %d, error %v", code, err)
	}
	s = enter(t, dir, ExecRequest{Command: []string{"sh", "-c", `tty; until [ "$(stty size)" = "30 100" ]; do sleep 0.05; done; echo as large; sleep 600`}, Terminal: true, Rows: 30, Cols: 100})
	if message := readUntil(t, s.Stdout, "as large"); !strings.Contains(message, "/dev/pts/") {
		t.Errorf("the terminal said %q", message)
	}
	s.Close()
	h.Stop()
	if end := awaitExit(t, h); end.State != Stopped {
		t.Errorf("got %+v", end)
	}
	gone(t, d, dir)
}

// readUntil reads from r until the output contains text.
func readUntil(t *testing.T, r io.Reader, text string) string {
	t.Helper()
	var message strings.Builder
	for buf := make([]byte, 256); !strings.Contains(message.String(), text); {
		n, err := r.Read(buf)
		message.Write(buf[:n])
		if err != nil {
			t.Fatalf("said %q, then %v", message.String(), err)
		}
	}
	return message.String()
}
