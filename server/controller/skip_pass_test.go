package controller_test

import (
	"strings"
	"testing"
)

// TestJobIdenticalToBlockedJobSkipsSchedulingPass checks that submitting a job that is identical to
// a blocked job triggers no scheduling pass. The new job must still have a pending reason, and must
// start when capacity is released.
func TestJobIdenticalToBlockedJobSkipsSchedulingPass(t *testing.T) {
	r := newTestController(t)
	r.runCommand("hello n-a/1 gpus=2")
	r.runCommand("settle")
	r.runCommand("submit one gpus=2")
	r.runCommand("settle")
	for _, c := range []struct {
		line string
		ran  bool
	}{
		{"submit two gpus=2", true},    // This is the first job that does not fit.
		{"submit three gpus=2", false}, // This job is identical to the previous one.
		{"submit four gpus=1", true},
		{"submit five gpus=1", false},
		{"stop two", true}, // The stopped job may have had a backfill reservation.
	} {
		r.loop.TakePassStats()
		r.runCommand(c.line)
		r.runCommand("settle")
		if _, ran := r.loop.TakePassStats(); ran != c.ran {
			t.Errorf("after %q, a scheduling pass ran: %t, want %t", c.line, ran, c.ran)
		}
	}
	r.runCommand("submit six gpus=2")
	if x := r.loop.Explain("six-1"); !strings.Contains(x.GetReason(), "GPU") || x.GetPosition() != 4 {
		t.Errorf("Explain() of a job that no pass has seen = %v, want position 4 and a reason about GPUs", x)
	}
	r.runCommand("stop one")
	r.runCommand("report n-a/1 2 one-1.e1.r0=STOPPED")
	if out := r.runCommand("settle"); !strings.Contains(out, "three-1") {
		t.Errorf("effects after the GPUs were released:\n%s\nwant job three-1 to start", out)
	}
}
