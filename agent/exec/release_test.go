package exec

import (
	"context"
	"testing"
)

func specWithStartBarrier(dir, script string) Spec {
	s := shellSpec(dir, script)
	s.WaitForRelease = true
	return s
}

func waitForStartBarrier(t *testing.T, h *Handle) {
	t.Helper()
	if s := waitForStatus(t, h, "Ready set", func(s Status) bool { return s.Ready || s.Exit != nil }); s.Exit != nil || s.Identity != nil {
		t.Fatalf("the task status is %+v, want a task that is ready and has not run", s)
	}
}

// TestTaskRunsOnceAfterGangStartBarrier checks that a task with WaitForRelease keeps waiting across an
// agent restart, and runs exactly once when it is released.
func TestTaskRunsOnceAfterGangStartBarrier(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	h := mustStartTask(t, d, dir, specWithStartBarrier(dir, "echo ran"))
	waitForStartBarrier(t, h)
	h.Detach()
	h, err := d.AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Detach)
	waitForStartBarrier(t, h)
	if out := readTaskLog(t, dir); out != "" {
		t.Errorf("the task printed %q before its release, want no output", out)
	}
	h.Release()
	h.Release()
	if e := waitForTaskExit(t, h); e.State != Succeeded || e.StartedMS == 0 {
		t.Errorf("the released task ended with %+v, want success with a start time", e)
	}
	if out := readTaskLog(t, dir); out != "ran\n" {
		t.Errorf("the released task printed %q, want \"ran\n\" once", out)
	}
}

func TestTaskCanBeStoppedAtGangStartBarrier(t *testing.T) {
	d := newTestDriver(t)
	for _, c := range []struct {
		name   string
		end    func(*Handle)
		state  ExitState
		reason string
	}{
		{"stopped", (*Handle).Stop, Stopped, "stopped before it was started"},
		{"killed", (*Handle).Kill, Stopped, "stopped before it was started"},
		{"blamed", func(h *Handle) { h.KillAndFail("it holds too much") }, Failed, "it holds too much"},
		{"stopped, and a late word to begin", func(h *Handle) { h.Stop(); h.Release() }, Stopped, "stopped before it was started"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			h := mustStartTask(t, d, dir, specWithStartBarrier(dir, "echo ran"))
			waitForStartBarrier(t, h)
			c.end(h)
			if e := waitForTaskExit(t, h); e.State != c.state || e.Reason != c.reason || e.StartedMS != 0 {
				t.Errorf("the waiting task ended with %+v, want state %v, the reason %q and no start time", e, c.state, c.reason)
			}
			if out := readTaskLog(t, dir); out != "llmos: the task was stopped before it started\n" {
				t.Errorf("the task log is %q, want only the note that the task was stopped before it started", out)
			}
		})
	}
}

func TestSetupFailureEndsTaskBeforeGangStarts(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := specWithStartBarrier(dir, "true")
	spec.Command = []string{"pyhton", "train.py"}
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.State != Failed || e.Code != exitNotFound {
		t.Errorf("the task ended with %+v, want a failure with code %d", e, exitNotFound)
	}
}

// TestContainerWaitsForGangStartBarrier checks that the shim creates a task's container and looks
// up the command in it, but runs nothing until the task is released from the gang's start barrier.
func TestContainerWaitsForGangStartBarrier(t *testing.T) {
	forEachRuntime(t, checkContainerWaitsAtStartBarrier)
}

func checkContainerWaitsAtStartBarrier(t *testing.T, e *testRuntime) {
	d := newContainerDriver(t, e)
	hold := func(s *Spec) { s.WaitForRelease = true }
	for _, c := range []struct {
		name  string
		end   func(*Handle)
		state ExitState
		out   string
	}{
		{"begins", (*Handle).Release, Succeeded, "ran\n"},
		{"is stopped", (*Handle).Stop, Stopped, "llmos: the task was stopped before it started\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			h := startContainerTask(t, d, e, dir, "echo ran", hold)
			waitForStartBarrier(t, h)
			if out := readTaskLog(t, dir); out != "" {
				t.Errorf("the container task printed %q before its release, want no output", out)
			}
			c.end(h)
			if end := waitForTaskExit(t, h); end.State != c.state || readTaskLog(t, dir) != c.out {
				t.Errorf("the container task ended with %+v and printed %q, want state %v and %q", end, readTaskLog(t, dir), c.state, c.out)
			}
		})
	}
}
