package exec

import (
	"compress/gzip"
	"io"
	"os"
	osexec "os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/proto/taskconventions"
)

// endlessGraceMS is a grace period, in milliseconds, that is longer than any test. A task that
// exits during a test was therefore not killed by the timeout.
const endlessGraceMS = 24 * 3600 * 1000

// completeCheckpoint is the content of a complete save by testdata/train.py.
const completeCheckpoint = "part 0\npart 1\npart 2\nwhole\n"

// launchScripts lists ways to start a training program. In each script, $train is the training
// program and $launch is a launcher.
var launchScripts = []struct{ name, script string }{
	{"itself", `exec $train alone`},
	{"sh -c of several commands", `cd /; $train alone; echo went on`},
	{"a shell script", `printf 'set -e\n$train alone\necho went on\n' > "$HOME/start.sh"; exec bash "$HOME/start.sh"`},
	{"bash -c exec", `bash -c 'exec $train alone'; echo went on`},
	{"nested shells", `bash -c 'sh -c "$train alone; echo went on"; echo went on'; echo went on`},
	{"subprocess.run", `exec $launch run $train alone`},
	{"Popen that passes on the output", `exec $launch read $train alone`},
	{"os.system", `exec $launch system $train alone`},
	{"a pipe into tee", `$train alone 2>&1 | tee "$HOME/log"; echo went on`},
	{"tee for a whole script", `exec bash -c 'exec > >(tee "$HOME/log") 2>&1; $train alone; echo went on'`},
	{"a launcher that forwards the signal", `exec $launch forward $train alone`},
	{"a launcher that does not", `exec $launch watch $train alone`},
	{"a launcher that leaves", `exec $launch leave $train alone`},
	{"a launcher behind a script", `$launch forward $train alone; echo went on`},
	{"data loaders", `$train loaders; echo went on`},
	{"multiprocessing.Manager", `$train manager; echo went on`},
	{"a gzip child", `$train compressed; echo went on`},
	{"a pipe into gzip", `$train printed | gzip > "$SAVED"; echo went on`},
	{"setsid", `setsid $train alone & wait; echo went on`},
	{"setsid --fork", `setsid --fork $train alone; exec sleep 1000`},
	{"nohup", `nohup $train alone; echo went on`},
	{"a background child with wait", `$train alone & wait; echo went on`},
	{"a trap while it runs", `trap 'echo trapped; exit 4' TERM; $train alone; echo went on`},
	{"a trap that hands it on", `trap 'kill $child; wait $child; exit 4' TERM; $train alone & child=$!; wait $child; echo went on`},
	{"a trap that hands it on and leaves", `exec bash -c 'trap "kill \$!; exit 4" TERM; $train alone & wait; echo went on'`},
	{"a trap that cleans up", `exec bash -c 'mkdir "$HOME/scratch"; export SAVED="$HOME/scratch/saved"; trap "cp \$SAVED $HOME/../saved; rm -r $HOME/scratch" EXIT; $train alone; echo went on'`},
	{"a program that ignores the signal until it has saved", `$train deaf; echo went on`},
	{"a program that waits for the signal", `$train waiting; echo went on`},
	{"timeout", `timeout 1h $train alone; echo went on`},
	{"a loop that starts it again", `while :; do $train alone; done`},
	{"beside others that do not save", `sleep 1000 & $train alone & sleep 1000; echo went on`},
}

// TestStopLetsTaskSaveUnderAnyLauncher checks that a training program receives the stop signal once
// and completes its save, however the program was started.
func TestStopLetsTaskSaveUnderAnyLauncher(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	python, err := osexec.Command("python3", "-c", "import sys; print(sys.executable)").Output()
	if err != nil {
		t.Skip("python3 is not installed")
	}
	scripts, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	d := newTestDriver(t)
	for _, c := range launchScripts {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			run := strings.TrimSpace(string(python)) + " " + scripts
			spec, word := checkpointingTaskSpec(t, dir, c.script, dir)
			spec.Env = append(spec.Env, "HOME="+HomeDir(dir), "train="+run+"/train.py", "launch="+run+"/launch.py")
			h := mustStartTask(t, d, dir, spec)
			waitForLog(t, dir, "up\n")
			h.Stop()
			releaseCheckpointParts(t, dir, word)
			if e := waitForTaskExit(t, h); e.State != Stopped || e.LeftoverTree {
				t.Errorf("the task ended with %+v, want state Stopped and no leftover processes", e)
			}
			out := readTaskLog(t, dir)
			if c.name == "timeout" { // timeout signals its child by PID and again by process group, so the child may get two signals.
				out = strings.ReplaceAll(out, "told twice\n", "")
			}
			checkCheckpointIsComplete(t, dir, out)
		})
	}
}

// checkpointingTaskSpec returns the spec of a task that saves its checkpoint in parts, and a FIFO
// through which the test releases each part. The FIFO and the saved file are in the given
// directory.
func checkpointingTaskSpec(t *testing.T, dir, script, folder string) (Spec, *os.File) {
	t.Helper()
	path := filepath.Join(folder, "gate")
	if err := unix.Mkfifo(path, 0o666); err != nil {
		t.Fatal(err)
	}
	gate, err := os.OpenFile(path, os.O_RDWR, 0) // O_RDWR keeps both sides from blocking in open.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { gate.Close() })
	spec := shellSpec(dir, script)
	spec.GraceMS = endlessGraceMS
	spec.Env = append(spec.Env, "GATE="+path, "SAVED="+filepath.Join(folder, "saved"))
	return spec, gate
}

// releaseCheckpointParts releases each part of the task's save once the task has reached that part.
func releaseCheckpointParts(t *testing.T, dir string, gate *os.File) {
	t.Helper()
	for _, part := range []string{"saving 0\n", "saving 1\n", "saving 2\n"} {
		waitForLog(t, dir, part)
		if _, err := gate.WriteString("go\n"); err != nil {
			t.Fatal(err)
		}
	}
}

func checkCheckpointIsComplete(t *testing.T, dir, out string) {
	t.Helper()
	for _, bad := range []string{"told twice", "went on"} {
		if strings.Contains(out, bad) {
			t.Errorf("the task printed %q during its save, want no such line; output: %s", bad, out)
		}
	}
	f, err := os.Open(filepath.Join(dir, "saved"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var saved []byte
	if plain, zerr := gzip.NewReader(f); zerr == nil {
		saved, err = io.ReadAll(plain)
	} else if _, err = f.Seek(0, io.SeekStart); err == nil {
		saved, err = io.ReadAll(f)
	}
	if string(saved) != completeCheckpoint || err != nil {
		t.Errorf("the checkpoint file contains %q (error %v), want the complete save; output: %s", saved, err, out)
	}
}

// TestStopEndsTaskWithoutSignalHandlerImmediately checks that a task that saves nothing on stop
// exits without waiting for the grace period.
func TestStopEndsTaskWithoutSignalHandlerImmediately(t *testing.T) {
	d := newTestDriver(t)
	for _, c := range []struct{ name, script string }{
		{"a program", `echo up; exec sleep 1000`},
		{"behind a shell", `echo up; sleep 1000; echo went on`},
		{"in the background", `echo up; sleep 1000 & wait; echo went on`},
		{"in a loop", `echo up; while :; do sleep 0.01; done`},
		{"in a pipe", `echo up; sleep 1000 | cat; echo went on`},
		{"a pipe that never ends", `echo up; yes | gzip > /dev/null; echo went on`},
		{"in a session of its own", `(setsid sleep 1000 &); echo up; sleep 1000`},
		{"a trap while something runs", `trap 'exit 3' TERM; echo up; sleep 1000; echo went on`},
		{"a trap in a loop", `trap 'exit 3' TERM; echo up; while :; do sleep 0.01; done`},
		{"a trap that leaves something", `trap 'exit 3' TERM; sleep 1000 & echo up; wait; echo went on`},
		{"a trap in a script of a script", `sh -c 'trap "exit 3" TERM; echo up; sleep 1000; echo went on'; echo went on`},
		{"suspended", `echo up; kill -STOP $$`},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			spec := shellSpec(dir, c.script)
			spec.GraceMS = endlessGraceMS
			h := mustStartTask(t, d, dir, spec)
			waitForLog(t, dir, "up\n")
			h.Stop()
			if e := waitForTaskExit(t, h); e.State != Stopped || e.LeftoverTree || strings.Contains(readTaskLog(t, dir), "went on") {
				t.Errorf("the task ended with %+v and printed %q, want an immediate stop without leftover processes", e, readTaskLog(t, dir))
			}
			checkNoProcessesLeft(t, d, dir)
		})
	}
}

func TestStopSignalNamesMapToSignals(t *testing.T) {
	for name, want := range map[string]unix.Signal{
		"": unix.SIGTERM, "SIGTERM": unix.SIGTERM, "SIGINT": unix.SIGINT, "SIGQUIT": unix.SIGQUIT, "SIGHUP": unix.SIGHUP, "SIGUSR1": unix.SIGUSR1,
		"SIGUSR2": unix.SIGUSR2, "SIGABRT": unix.SIGABRT, "SIGALRM": unix.SIGALRM, "SIGKILL": unix.SIGKILL, "TERM": unix.SIGTERM, "USR1": unix.SIGUSR1,
	} {
		if got := taskconventions.StopSignal(name); got != want {
			t.Errorf("StopSignal(%q) = %s, want %s", name, unix.SignalName(got), unix.SignalName(want))
		}
	}
}

// TestHungTaskIsKilledEarlyAfterGangLosesRank checks that a task that hangs because its gang
// has lost a member does not use its whole grace period.
func TestHungTaskIsKilledEarlyAfterGangLosesRank(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, `trap "" TERM; echo up; while :; do sleep 1; done`)
	spec.GraceMS = endlessGraceMS
	spec.Env = append(spec.Env, checkpointDirEnvVar+"="+DefaultCheckpointDir(dir))
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up\n")
	h.StopAfterPeerFailure()
	if e := waitForTaskExit(t, h); e.State != Stopped {
		t.Errorf("the hung task ended with %+v, want state Stopped", e)
	}
	checkNoProcessesLeft(t, d, dir)
}
