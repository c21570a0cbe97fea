//go:build !race

package simulation

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestFailureShrinksToItsCauses(t *testing.T) {
	suite := Suite{Run: func(w *World) {
		w.Enabled("unrelated")
		armed := 0
		fire := func() {
			if armed >= 2 && w.Enabled("fuse") {
				w.Failf("fired")
			}
		}
		schedule := NewSchedule(w, []EventKind{
			{Name: "noise", Every: time.Second, Until: time.Minute, Do: func() {}},
			{Name: "arm", Every: 5 * time.Second, Until: time.Minute, Do: func() { armed++ }},
			{Name: "fire", Every: 20 * time.Second, Until: time.Minute, Do: fire},
		})
		for w.Now() < time.Minute {
			schedule.RunDue()
			w.AdvanceClock()
		}
	}}
	failures := 0
	for seed := range int64(30) {
		w := suite.run(t, &World{Seed: seed})
		if w.violation == nil {
			continue
		}
		failures++
		var kinds []string
		for _, step := range suite.shrinkFailure(t, w, 1000).steps {
			kind, _, _ := strings.Cut(step, "@")
			kinds = append(kinds, kind)
		}
		if want := []string{"arm", "arm", "fire", "fuse"}; !slices.Equal(kinds, want) {
			t.Errorf("seed %d shrinks to %q, want %q", seed, kinds, want)
		}
	}
	if failures == 0 || failures == 30 {
		t.Errorf("%d of 30 seeds failed, want only the seeds that enable all causes", failures)
	}
}
