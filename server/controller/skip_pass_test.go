package controller_test

import (
	"strings"
	"testing"
)

// TestJobIdenticalToBlockedJobSkipsSchedulingPass checks that submitting a job that is identical to
// a blocked job triggers no scheduling pass. The new job must still have a pending reason, and must
// start when capacity is released.
func TestJobIdenticalToBlockedJobSkipsSchedulingPass(t *testing.T) {
	r := newRig(t)
	r.do("hello n-a/1 gpus=2")
	r.do("settle")
	r.do("submit one gpus=2")
	r.do("settle")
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
		r.do(c.line)
		r.do("settle")
		if _, ran := r.loop.TakePassStats(); ran != c.ran {
			t.Errorf("%s: a pass ran: %t", c.line, ran)
		}
	}
	r.do("submit six gpus=2")
	if x := r.loop.Explain("six-1"); !strings.Contains(x.GetReason(), "GPU") || x.GetPosition() != 4 {
		t.Errorf("a job that no pass has seen says %v", x)
	}
	r.do("stop one")
	r.do("report n-a/1 2 one-1.e1.r0=STOPPED")
	if out := r.do("settle"); !strings.Contains(out, "three-1") {
		t.Errorf("what is released starts nothing:\n%s", out)
	}
}
