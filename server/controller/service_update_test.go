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
			m := newModelCluster(t, 4)
			const one = "replicas_min:1 replicas_max:1"
			id := m.serve("chat", 2, one, "")
			if c.other != "" {
				m.do(c.other)
			}
			m.run(time.Second)
			spec := submit(t, []string{"chat", fmt.Sprint("gpus=", c.gpus)}).GetSubmitJob().Spec
			if plan := m.loop.PrepareDryRun(spec, "ann", id)(); plan.StartsNow || (plan.BlockedAfterStop == nil) != c.helps {
				t.Errorf("dry run: %v", plan)
			}
			m.serve("chat", c.gpus, one, "")
			if x := m.loop.Explain(id); strings.Contains(x.Remedy, "--stop-first") != c.helps || x.Remedy == "" {
				t.Errorf("explanation: %v", x)
			}
		})
	}
}
