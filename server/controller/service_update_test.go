package controller_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestStopFirstIsSuggestedOnlyIfTheNewReplicaWouldStart(t *testing.T) {
	for _, c := range []struct {
		name  string
		other string // a job that is submitted before the update
		gpus  int    // of the new replica; the node has 4 and the old replica has 2
		helps bool
	}{
		{"the old replica occupies the GPUs", "", 4, true},
		{"no node is large enough", "", 5, false},
		{"another job occupies the GPUs", "submit train gpus=1", 4, false},
		{"a pending job would take the GPUs", "submit train gpus=3", 4, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newServingCluster(t, 4)
			const one = "replicas_min:1 replicas_max:1"
			id := m.deployService("chat", 2, one, "")
			if c.other != "" {
				m.runCommand(c.other)
			}
			m.simulateFor(time.Second)
			spec := submitCommand(t, []string{"chat", fmt.Sprint("gpus=", c.gpus)}).GetSubmitJob().Spec
			if plan := m.loop.PrepareDryRun(spec, "ann", id)(); plan.StartsNow || (plan.BlockedAfterStop == nil) != c.helps {
				t.Errorf("dry run = %v, want no immediate start, and a start after stopping the old replica: %t", plan, c.helps)
			}
			m.deployService("chat", c.gpus, one, "")
			if x := m.loop.Explain(id); strings.Contains(x.Remedy, "--stop-first") != c.helps || x.Remedy == "" {
				t.Errorf("Explain() = %v, want a remedy that suggests --stop-first: %t", x, c.helps)
			}
		})
	}
}
