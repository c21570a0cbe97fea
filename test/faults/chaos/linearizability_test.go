package main

import (
	"testing"
	"time"
)

func TestCheckerDetectsNonLinearizableHistories(t *testing.T) {
	at := func(o op, call, ret int64) op {
		o.job, o.calledAt, o.returnedAt = "a-1", time.Unix(call, 0), time.Unix(ret, 0)
		return o
	}
	get := func(s jobState, call, ret int64) op { return at(op{kind: "get", read: s}, call, ret) }
	submit, stop := at(op{kind: "submit"}, 0, 1), at(op{kind: "stop"}, 2, 5)
	running, stopping := jobState{exists: true, epoch: 1}, jobState{exists: true, stopped: true, epoch: 1}
	for name, c := range map[string]struct {
		history []op
		legal   bool
	}{
		"reads during a stop":           {[]op{submit, stop, get(running, 3, 4), get(stopping, 4, 6)}, true},
		"stop of a finished job":        {[]op{submit, stop, get(jobState{exists: true, finished: true}, 6, 7)}, true},
		"stop that takes effect late":   {[]op{submit, at(op{kind: "stop", outcome: unknown}, 2, 3), get(running, 4, 5), get(stopping, 6, 7)}, true},
		"stale read after a submit":     {[]op{submit, get(jobState{}, 2, 3)}, false},
		"stale read after a stop":       {[]op{submit, stop, get(running, 6, 7)}, false},
		"stop that nobody requested":    {[]op{submit, get(stopping, 2, 3)}, false},
		"attempt number that goes back": {[]op{submit, get(jobState{exists: true, epoch: 2}, 2, 3), get(running, 4, 5)}, false},
	} {
		if got := checkLinearizability(c.history); (len(got) == 0) != c.legal {
			t.Errorf("%s: checkLinearizability() = %q, want a legal history: %t", name, got, c.legal)
		}
	}
}

func TestCheckerDetectsResumeFromStaleCheckpoint(t *testing.T) {
	replicated := []replicatedStep{{job: "t-1", epoch: 1, step: 50}, {job: "t-1", epoch: 2, step: 100, digests: []string{"flipped"}}}
	lines := []journalEntry{{"resumed", "t-1", "1", "0", "0"}, {"resumed", "t-1", "2", "0", "25"}, {"resumed", "t-1", "3", "0", "50"}}
	checkViolations(t, checkResumedSteps(replicated, lines, map[string]bool{"flipped": true}), "t-1 epoch 2 rank 0 resumed from step 25, want at least step 50")
}
