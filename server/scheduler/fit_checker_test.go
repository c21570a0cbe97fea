package scheduler_test

import (
	"strings"
	"testing"

	"llmos/server/scheduler"
)

func TestFitChecksAreIndependentAndCheaperThanAPass(t *testing.T) {
	s := borrowedCluster(t, 2000, 0)
	s.Pending = []scheduler.Job{new(simulatedCluster).parseJob(t, strings.Fields("r queue=x w:1,gpus=8"))}
	var ids []string // the jobs of two nodes
	for _, run := range s.Running[:16] {
		ids = append(ids, run.JobID)
	}
	checker := scheduler.NewFitChecker(s, scheduler.Policy{}, "r")
	checks := testing.AllocsPerRun(2, func() {
		for first := range 9 {
			ended := ids[first : first+8]
			if got, want := checker.StartsWithout(ended), first%8 == 0; got != want {
				t.Errorf("StartsWithout(%v) = %t, want %t", ended, got, want)
			}
		}
	})
	pass := testing.AllocsPerRun(1, func() { scheduler.Schedule(s, scheduler.Policy{}) })
	if checks > pass {
		t.Errorf("9 checks make %.0f allocations, want at most the %.0f of one pass", checks, pass)
	}
}
