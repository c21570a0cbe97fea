package exec

import (
	"context"
	"testing"
)

func heldTask(dir, script string) Spec {
	s := shell(dir, script)
	s.WaitForRelease = true
	return s
}

func awaitReady(t *testing.T, h *Handle) {
	t.Helper()
	if s := await(t, h, "ready", func(s Status) bool { return s.Ready || s.Exit != nil }); s.Exit != nil || s.Identity != nil {
		t.Fatalf("got %+v, want a task that is ready and has not run", s)
	}
}

// TestTaskRunsOnceAfterGangStartBarrier checks that a task with WaitForRelease keeps waiting across an
// agent restart, and runs exactly once when it is released.
func TestTaskRunsOnceAfterGangStartBarrier(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	h := start(t, d, dir, heldTask(dir, "echo ran"))
	awaitReady(t, h)
	h.Detach()
	h, err := d.AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Detach)
	awaitReady(t, h)
	if out := output(t, dir); out != "" {
		t.Errorf("it says %q before it was told to begin", out)
	}
	h.Release()
	h.Release()
	if e := awaitExit(t, h); e.State != Succeeded || e.StartedMS == 0 {
		t.Errorf("got %+v", e)
	}
	if out := output(t, dir); out != "ran\n" {
		t.Errorf("it says %q", out)
	}
}

func TestTaskCanBeStoppedAtGangStartBarrier(t *testing.T) {
	d := testDriver(t)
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
			dir := taskDir(t, d)
			h := start(t, d, dir, heldTask(dir, "echo ran"))
			awaitReady(t, h)
			c.end(h)
			if e := awaitExit(t, h); e.State != c.state || e.Reason != c.reason || e.StartedMS != 0 {
				t.Errorf("got %+v", e)
			}
			if out := output(t, dir); out != "llmos: the task was stopped before it started\n" {
				t.Errorf("it says %q", out)
			}
		})
	}
}

func TestSetupFailureEndsTaskBeforeGangStarts(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	spec := heldTask(dir, "true")
	spec.Command = []string{"pyhton", "train.py"}
	if e := awaitExit(t, start(t, d, dir, spec)); e.State != Failed || e.Code != exitNotFound {
		t.Errorf("got %+v", e)
	}
}

// TestContainerWaitsForGangStartBarrier checks that the shim creates a task's container and looks
// up the command in it, but runs nothing until the task is released from the gang's start barrier.
func TestContainerWaitsForGangStartBarrier(t *testing.T) { eachEngine(t, checkContainerIsHeld) }

func checkContainerIsHeld(t *testing.T, e *testEngine) {
	d := containerDriver(t, e)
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
			dir := taskDir(t, d)
			h := contain(t, d, e, dir, "echo ran", hold)
			awaitReady(t, h)
			if out := output(t, dir); out != "" {
				t.Errorf("it says %q before it was told to begin", out)
			}
			c.end(h)
			if end := awaitExit(t, h); end.State != c.state || output(t, dir) != c.out {
				t.Errorf("got %+v, said %q", end, output(t, dir))
			}
		})
	}
}
