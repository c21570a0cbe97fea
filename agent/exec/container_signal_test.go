package exec

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// saveOnSIGTERMScript is a shell script that saves a checkpoint on SIGTERM. It replaces
// testdata/train.py in images without Python.
const saveOnSIGTERMScript = `save() {
  trap 'echo told twice' TERM
  exec 3< "$GATE" 4> "$SAVED"
  for part in 0 1 2; do echo "part $part" >&4; echo "saving $part"; read word <&3; done
  echo whole >&4; exit 0
}
trap save TERM; echo up; while :; do sleep 0.01; done
`

// startSavingContainer starts a container task that launches the saver script with the shell
// command start.
func startSavingContainer(t *testing.T, d *Driver, e *testRuntime, dir, start string) (h *Handle, job string, word *os.File) {
	t.Helper()
	job = t.TempDir()
	if err := os.WriteFile(filepath.Join(job, "train.sh"), []byte(saveOnSIGTERMScript), 0o644); err != nil {
		t.Fatal(err)
	}
	spec, word := checkpointingTaskSpec(t, dir, "", job)
	return startContainerTask(t, d, e, dir, start, func(s *Spec) {
		s.JobDir, s.GraceMS = job, spec.GraceMS
		s.Env = append(s.Env, "GATE="+filepath.Join(job, "gate"), "SAVED="+filepath.Join(job, "saved"), "train=sh "+job+"/train.sh")
	}), job, word
}

// TestStopLetsContainerSaveCheckpoint checks that a training process in a container can save a
// checkpoint on stop even if a wrapper script, such as an image's entrypoint, started the process.
func TestStopLetsContainerSaveCheckpoint(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		for _, c := range []struct{ name, script string }{
			{"itself", `exec $train`},
			{"a script", `$train; echo went on`},
			{"nested shells", `sh -c '$train; echo went on'; echo went on`},
			{"a pipe", `$train | cat; echo went on`},
			{"a background child", `$train & wait; echo went on`},
			{"a loop", `while :; do $train; done`},
		} {
			t.Run(c.name, func(t *testing.T) {
				dir := newTaskDir(t, d)
				h, job, word := startSavingContainer(t, d, e, dir, c.script)
				waitForLog(t, dir, "up\n")
				h.Stop()
				releaseCheckpointParts(t, dir, word)
				if end := waitForTaskExit(t, h); end.State != Stopped {
					t.Errorf("the container task ended with %+v, want state Stopped", end)
				}
				checkCheckpointIsComplete(t, job, readTaskLog(t, dir))
			})
		}
		for _, script := range []string{`echo up; sleep 1000; echo went on`, `echo up; while :; do sleep 0.01; done`} {
			dir := newTaskDir(t, d)
			h := startContainerTask(t, d, e, dir, script, func(s *Spec) { s.GraceMS = endlessGraceMS })
			waitForLog(t, dir, "up\n")
			h.Stop()
			if end := waitForTaskExit(t, h); end.State != Stopped {
				t.Errorf("the container task %q ended with %+v, want state Stopped", script, end)
			}
		}
	})
}

// TestRuntimeSignalsProcessesShimCannotSee checks that the shim lists and signals a container's
// processes through the runtime if the shim cannot see those processes.
func TestRuntimeSignalsProcessesShimCannotSee(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		d := newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		h, job, word := startSavingContainer(t, d, e, dir, `$train; sleep 1000`)
		id := waitForTaskStart(t, h)
		waitForLog(t, dir, "up\n")
		s := &shim{spec: Spec{GraceMS: endlessGraceMS}, now: time.Now}
		k := &containerTask{shim: s, client: e.client, id: id.Container, user: "0:0"}
		done := make(chan struct{})
		defer close(done)
		s.startGracefulStop(done, k.listProcesses, k.signalProcess)
		releaseCheckpointParts(t, dir, word)
		waitForTaskExit(t, h)
		checkCheckpointIsComplete(t, job, readTaskLog(t, dir))
	})
}

// TestContainerSignalFallsBackToPID1 checks that the shim still targets a container's first process
// if it cannot run a command in the container to list the processes.
func TestContainerSignalFallsBackToPID1(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		k := &containerTask{shim: &shim{}, client: e.client, id: "no-such-container"}
		top := k.listProcesses(unix.SIGTERM)
		if len(top) != 1 || top[0].NamespacePID != 1 {
			t.Errorf("listProcesses() for an unknown container = %+v, want only PID 1", top)
		}
		if k.runScript("true") != "" || k.hasInitExited() {
			t.Error("runScript() or hasInitExited() returned a result for an unknown container, want zero values")
		}
	})
}
