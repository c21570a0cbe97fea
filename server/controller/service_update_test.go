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

func TestPendingJobDoesNotTakeCapacityThatAnUpdateFrees(t *testing.T) {
	m := newServingCluster(t, 2, 2)
	id := m.deployService("chat", 1, "replicas_min:4 replicas_max:4", "")
	m.runCommand("submit train gpus=1")
	// One replica on each node drains slowly, so the GPUs of a node become free at different times.
	for _, node := range m.nodes {
		for task := range m.log.State().NodeTasks(node) {
			m.busy[task.JobId] = true
			break
		}
	}
	m.deployService("chat", 2, "replicas_min:2 replicas_max:2", "")
	m.simulateFor(30 * time.Second)
	clear(m.busy)
	m.simulateFor(3 * time.Minute)
	if got, want := m.readyReplicas(), "chat-1_4 chat-1_5"; got != want {
		t.Errorf("the ready replicas are %q, want %q: %v", got, want, m.loop.Explain(id))
	}
}

func TestUpdateWithHigherPriorityKeepsTheLastReplica(t *testing.T) {
	m := newServingCluster(t, 1)
	const one = "replicas_min:1 replicas_max:1"
	m.deployService("chat", 1, one, "min_run_ms:1000")
	m.deployService("chat", 1, one, "priority:70")
	m.simulateFor(time.Minute)
	if got, want := m.readyReplicas(), "chat-1_0"; got != want {
		t.Errorf("the ready replicas are %q, want %q", got, want)
	}
}

func TestDryRunReportsWhetherAnUpdateRequiresDowntime(t *testing.T) {
	m := newServingCluster(t, 4)
	id := m.deployService("chat", 1, "replicas_min:5 replicas_max:5", "")
	for gpus := 1; gpus <= 5; gpus++ {
		spec := submitCommand(t, []string{"chat", fmt.Sprint("gpus=", gpus)}).GetSubmitJob().Spec
		plan := m.loop.PrepareDryRun(spec, "ann", id)()
		if plan.RequiresDowntime != (gpus == 4) || (plan.BlockedAfterStop != nil) != (gpus == 5) {
			t.Errorf("dry run with %d GPUs = %v, want downtime only with 4 GPUs, and no start only with 5", gpus, plan)
		}
	}
}
