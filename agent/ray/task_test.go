package ray

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"llmos/proto/taskconventions"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// testGang is an attempt whose tasks run as child processes of the test, with a fake ray.
type testGang struct {
	t     *testing.T
	dir   string // working directory and TMPDIR of all tasks
	tasks []*exec.Cmd
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// newGang prepares tasks that run a shell script.
func newGang(t *testing.T, size int, script string) *testGang {
	g := &testGang{t: t, dir: must(os.MkdirTemp("/tmp", "ray"))} // t.TempDir is too long for Ray
	t.Cleanup(func() { os.RemoveAll(g.dir) })
	self := must(os.Executable())
	must(0, os.Symlink(self, filepath.Join(g.dir, "ray")))
	must(0, os.WriteFile(filepath.Join(g.dir, "key"), []byte(strings.Repeat("ab", 32)), 0o600))
	rendezvous, head := must(rig.FreePort()), must(rig.FreePort())
	for rank := range size {
		node := Node{Head: fmt.Sprint("127.0.0.1:", head), Host: "127.0.0.1", CPUs: 1,
			Ports: map[string]int{taskconventions.RayPort: head, taskconventions.RayNodePort: must(rig.FreePort())}}
		cmd := exec.Command(self, TaskCommand, "--", "sh", "-c", script)
		cmd.Dir = g.dir
		cmd.Env = []string{"PATH=" + g.dir + ":/usr/bin:/bin", "TMPDIR=" + g.dir, NodeEnvVar + "=" + string(must(json.Marshal(node))),
			"LLMOS_JOB_ID=job-1", "LLMOS_EPOCH=1", "LLMOS_ATTEMPT_KEY_FILE=key", "LOCAL_RANK=0",
			fmt.Sprint("RANK=", rank), fmt.Sprint("WORLD_SIZE=", size), "MASTER_ADDR=127.0.0.1", fmt.Sprint("MASTER_PORT=", rendezvous)}
		log := must(os.Create(filepath.Join(g.dir, fmt.Sprint("log", rank))))
		t.Cleanup(func() { log.Close() })
		cmd.Stdout, cmd.Stderr = log, log
		g.tasks = append(g.tasks, cmd)
	}
	return g
}

func (g *testGang) start() *testGang {
	for _, cmd := range g.tasks {
		must(0, cmd.Start())
		g.t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGTERM) })
	}
	return g
}

func (g *testGang) log(rank int) string {
	return string(must(os.ReadFile(filepath.Join(g.dir, fmt.Sprint("log", rank)))))
}

func (g *testGang) waitForLog(rank int, text string) {
	g.t.Helper()
	wait.For(g.t, fmt.Sprintf("%q in the log of rank %d", text, rank), func() bool { return strings.Contains(g.log(rank), text) })
}

func (g *testGang) daemonPID(rank int) int {
	return must(strconv.Atoi(string(must(os.ReadFile(filepath.Join(g.dir, fmt.Sprint("ray", rank), "pid"))))))
}

// checkExit waits for a task, and checks its exit code and the end of its log.
func (g *testGang) checkExit(rank, wantCode int, wantSuffix string) {
	g.t.Helper()
	_ = g.tasks[rank].Wait()
	if code, log := g.tasks[rank].ProcessState.ExitCode(), g.log(rank); code != wantCode || !strings.HasSuffix(log, wantSuffix) {
		g.t.Errorf("rank %d exited with code %d and the log %q, want code %d and a log that ends in %q", rank, code, log, wantCode, wantSuffix)
	}
}

func TestCommandRunsOnceAfterAllRanksJoined(t *testing.T) {
	g := newGang(t, 3, `echo ray*/pid "[$RANK$WORLD_SIZE$LOCAL_RANK$MASTER_ADDR$MASTER_PORT]"; exit 7`).start()
	g.checkExit(0, 7, "\nray0/pid ray1/pid ray2/pid []\n")
	for rank := range 3 {
		if rank > 0 {
			g.checkExit(rank, 0, "tasks and actors\n")
		}
		if pid := g.daemonPID(rank); strings.Contains(cmdline(pid), "daemon") {
			t.Errorf("the daemon of rank %d outlived its task", rank)
		}
	}
}

func cmdline(pid int) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty if the process has exited
	return string(text)
}

func TestSignalsReachCommandWhileRayKeepsRunning(t *testing.T) {
	g := newGang(t, 2, `sh train.sh; echo the wrapper continued`)
	must(0, syscall.Mkfifo(filepath.Join(g.dir, "never"), 0o600))
	must(0, os.WriteFile(filepath.Join(g.dir, "train.sh"), []byte(`
trap 'echo received USR1' USR1
trap 'kill -0 $(cat ray0/pid) && kill -0 $(cat ray1/pid) && echo saved; exit' TERM
echo ready
while :; do read line <>never; done`), 0o600))
	g.start().waitForLog(0, "\nready\n")
	for _, step := range []struct {
		signal syscall.Signal
		want   string
	}{{syscall.SIGUSR1, "received USR1"}, {syscall.SIGTERM, "saved"}} {
		must(0, g.tasks[1].Process.Signal(step.signal))
		must(0, g.tasks[0].Process.Signal(step.signal))
		g.waitForLog(0, step.want)
	}
	g.checkExit(0, 128+int(syscall.SIGTERM), "saved\n")
	g.checkExit(1, 0, "")
}

func TestTaskFailsWhenItsRayNodeExits(t *testing.T) {
	g := newGang(t, 2, `echo started; exec sleep 1000`).start()
	g.waitForLog(0, "started")
	must(0, syscall.Kill(g.daemonPID(1), syscall.SIGKILL))
	g.checkExit(1, exitRayFailed, "llmos: the Ray process raylet of rank 1 has exited; the end of its log is above; if the command runs `ray stop` or `pkill ray`, remove that line\n")
	must(0, g.tasks[0].Process.Signal(syscall.SIGTERM))
	g.checkExit(0, 128+int(syscall.SIGTERM), "started\n")
}

func TestStopSignalEndsWaitForMissingRank(t *testing.T) {
	g := newGang(t, 3, `echo started`)
	g.tasks = g.tasks[:2]
	g.start().waitForLog(1, "joined")
	for _, task := range g.tasks {
		must(0, task.Process.Signal(syscall.SIGTERM))
	}
	_ = g.tasks[1].Wait()
	g.checkExit(0, 128+int(syscall.SIGTERM), "")
	if log := g.log(0); log != "" {
		t.Errorf("rank 0 logged %q, want nothing", log)
	}
}

func TestSetupErrorsNameTheFix(t *testing.T) {
	long := "/tmp/" + strings.Repeat("x", 40)
	for _, c := range []struct {
		env  string
		code int
		want string
	}{
		{"PATH=/nowhere", exitSetupFailed, `llmos: ray was not found in PATH (/nowhere) on this node; add "ray[default]" to the job's dependencies, or submit the job from a Python environment that includes Ray`},
		{"PATH=/nowhere LLMOS_IMAGE=python:3", exitSetupFailed, `llmos: ray was not found in PATH (/nowhere) in image python:3; use an image that includes "ray[default]"`},
		{"TMPDIR=" + long, exitSetupFailed, "llmos: TMPDIR (" + long + ") is too long for Ray's Unix sockets; set TMPDIR in the job's env to a path of at most 38 bytes"},
		{"FAKE_RAY_ERROR=broken", exitRayFailed, "broken\nllmos: ray start exited with code 3; its output is above"},
		{"PATH=.", 127, `llmos: cannot run the job's command: exec: "sh": executable file not found in $PATH`},
	} {
		g := newGang(t, 1, "true")
		g.tasks[0].Env = append(g.tasks[0].Env, strings.Fields(c.env)...)
		g.start().checkExit(0, c.code, c.want+"\n")
	}
}
