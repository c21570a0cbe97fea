package exec

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// saver is a shell script that saves a checkpoint on SIGTERM. It replaces testdata/train.py in
// images without Python.
const saver = `save() {
  trap 'echo told twice' TERM
  exec 3< "$GATE" 4> "$SAVED"
  for part in 0 1 2; do echo "part $part" >&4; echo "saving $part"; read word <&3; done
  echo whole >&4; exit 0
}
trap save TERM; echo up; while :; do sleep 0.01; done
`

// boxedSaver starts a container task that launches the saver script with the shell command start.
func boxedSaver(t *testing.T, d *Driver, e *testEngine, dir, start string) (h *Handle, job string, word *os.File) {
	t.Helper()
	job = t.TempDir()
	if err := os.WriteFile(filepath.Join(job, "train.sh"), []byte(saver), 0o644); err != nil {
		t.Fatal(err)
	}
	spec, word := saving(t, dir, "", job)
	return contain(t, d, e, dir, start, func(s *Spec) {
		s.JobDir, s.GraceMS = job, spec.GraceMS
		s.Env = append(s.Env, "GATE="+filepath.Join(job, "gate"), "SAVED="+filepath.Join(job, "saved"), "train=sh "+job+"/train.sh")
	}), job, word
}

// TestStopLetsContainerSaveCheckpoint checks that a training process in a container can save a
// checkpoint on stop even if a wrapper script, such as an image's entrypoint, started the process.
func TestStopLetsContainerSaveCheckpoint(t *testing.T) {
	eachEngine(t, func(t *testing.T, e *testEngine) {
		d := containerDriver(t, e)
		for _, c := range []struct{ name, script string }{
			{"itself", `exec $train`},
			{"a script", `$train; echo went on`},
			{"nested shells", `sh -c '$train; echo went on'; echo went on`},
			{"a pipe", `$train | cat; echo went on`},
			{"a background child", `$train & wait; echo went on`},
			{"a loop", `while :; do $train; done`},
		} {
			t.Run(c.name, func(t *testing.T) {
				dir := taskDir(t, d)
				h, job, word := boxedSaver(t, d, e, dir, c.script)
				waitOutput(t, dir, "up\n")
				h.Stop()
				saves(t, dir, word)
				if end := awaitExit(t, h); end.State != Stopped {
					t.Errorf("got %+v", end)
				}
				checkSave(t, job, output(t, dir))
			})
		}
		for _, script := range []string{`echo up; sleep 1000; echo went on`, `echo up; while :; do sleep 0.01; done`} {
			dir := taskDir(t, d)
			h := contain(t, d, e, dir, script, func(s *Spec) { s.GraceMS = noEnd })
			waitOutput(t, dir, "up\n")
			h.Stop()
			if end := awaitExit(t, h); end.State != Stopped {
				t.Errorf("%s: got %+v", script, end)
			}
		}
	})
}

// TestRuntimeSignalsProcessesShimCannotSee checks that the shim lists and signals a container's
// processes through the runtime if the shim cannot see those processes.
func TestRuntimeSignalsProcessesShimCannotSee(t *testing.T) {
	eachEngine(t, func(t *testing.T, e *testEngine) {
		d := containerDriver(t, e)
		dir := taskDir(t, d)
		h, job, word := boxedSaver(t, d, e, dir, `$train; sleep 1000`)
		id := awaitStart(t, h)
		waitOutput(t, dir, "up\n")
		s := &shim{spec: Spec{GraceMS: noEnd}, now: time.Now}
		k := &containerTask{shim: s, client: e.client, id: id.Container, user: "0:0"}
		done := make(chan struct{})
		defer close(done)
		s.startGracefulStop(done, k.listProcesses, k.signalProcess)
		saves(t, dir, word)
		awaitExit(t, h)
		checkSave(t, job, output(t, dir))
	})
}

// TestContainerSignalFallsBackToPID1 checks that the shim still targets a container's first process
// if it cannot run a command in the container to list the processes.
func TestContainerSignalFallsBackToPID1(t *testing.T) {
	eachEngine(t, func(t *testing.T, e *testEngine) {
		k := &containerTask{shim: &shim{}, client: e.client, id: "no-such-container"}
		top := k.listProcesses(unix.SIGTERM)
		if len(top) != 1 || top[0].NamespacePID != 1 {
			t.Errorf("it has the processes %+v", top)
		}
		if k.runScript("true") != "" || k.hasInitExited() {
			t.Error("it is known")
		}
	})
}
