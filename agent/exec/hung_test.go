package exec

import (
	osexec "os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestHungTaskDumpsKernelAndPythonStacks checks that stopping a hung task records its kernel
// stacks, and its Python stacks if Python loads the agent's site module.
func TestHungTaskDumpsKernelAndPythonStacks(t *testing.T) {
	python, err := osexec.Command("python3", "-c", "import sys; print(sys.executable)").Output()
	if err != nil {
		t.Skip("no python3:", err)
	}
	site, err := filepath.Abs("../taskenv/python")
	if err != nil {
		t.Fatal(err)
	}
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	// The task ignores the stop signal and has an unlimited grace period. It exits once it has
	// written its stacks, however long that takes.
	spec := shellSpec(dir, "PYTHONPATH="+site+" exec "+strings.TrimSpace(string(python))+` -B -u -c '
import signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
def all_reduce():
    print("up")
    time.sleep(1000)
all_reduce()'`)
	spec.GraceMS = endlessGraceMS
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up")
	h.StopHung()
	for _, text := range []string{"stack traces of this task's processes (1):", " (python", "  1 x ", "all_reduce"} {
		waitForLog(t, dir, text)
	}
	h.Kill()
	if exit := waitForTaskExit(t, h); exit.State != Stopped {
		t.Errorf("the hung task ended with %+v, want state Stopped", exit)
	}
}

func TestReportedPauseEndsAtNextTrainingStep(t *testing.T) {
	var now *Progress
	s := &progressScanner{onProgress: func(p Progress) { now = p.mergeWithPrevious(now) }}
	for _, c := range []struct {
		line, pause string
		step        int64
	}{
		{"@llmos saving", "saving", 0},
		{"@llmos step=4", "", 4},
		{"@llmos evaluating", "evaluating", 4},
		{"@llmos step=4 accuracy=0.5", "evaluating", 4},
		{"@llmos step=5", "", 5},
	} {
		if s.handleLine(c.line); now.Pause != c.pause || now.Step != c.step {
			t.Errorf("the progress after handleLine(%q) is %+v, want pause %v at step %v", c.line, now, c.pause, c.step)
		}
	}
}
