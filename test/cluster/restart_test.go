package cluster_test

import (
	"strings"
	"testing"
	"time"

	"llmos/test/cluster"
)

// TestStateSurvivesFullClusterRestart stops all servers and starts them again. Running, pending and
// finished jobs, allocations, the node and idempotency keys must be unchanged.
func TestStateSurvivesFullClusterRestart(t *testing.T) {
	t.Parallel()
	timing := stableLeaderTiming()
	timing.UnreachableAfter = time.Hour // the disconnected agent must not cause a state change
	c := cluster.Start(t, 3, cluster.WithTiming(timing))
	agent := c.Agent("rack1", 4, 2).Connect()
	done := submit(t, c, newJobSpec("done", 1, 1, 1), "r-done")
	agent.Report(cluster.NewReport(agent.AwaitAssignment(done, toRun).Task, succeeded))
	busy := submit(t, c, newJobSpec("busy", 2, 1, 1), "r-busy")
	agent.Report(cluster.NewReport(agent.AwaitAssignment(busy, toRun).Task, running))
	waiting := submit(t, c, newJobSpec("waiting", 1, 1, 2), "r-waiting")
	before := c.WaitSameState()
	agent.Drop()

	for _, s := range c.Servers {
		if err := s.Stop(); err != nil {
			t.Errorf("Stop() of %s failed: %v", s.Config.Name, err)
		}
	}
	for _, s := range c.Servers {
		s.Start()
	}
	c.Leader()
	after := c.WaitSameState()
	if after.Hash() != before.Hash() {
		t.Errorf("the state hash at index %d is %x, want the hash from before the restart (index %d): %x", after.Index(), after.Hash(), before.Index(), before.Hash())
	}
	for _, id := range []string{done, busy, waiting} {
		if was, is := before.Job(id), after.Job(id); is == nil || is.State != was.State || is.Epoch != was.Epoch {
			t.Errorf("job %s is %v after the restart, want %v", id, is, was)
		}
	}
	if again := submit(t, c, newJobSpec("busy", 2, 1, 1), "r-busy"); again != busy {
		t.Errorf("the repeated SubmitJob() returned %s, want %s", again, busy)
	}
}

// TestServerRejectsDataDirectoryInUse starts a second server on the data directory of a running
// server.
func TestServerRejectsDataDirectoryInUse(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 1)
	second := &cluster.Server{Config: c.Servers[0].Config}
	second.Config.Listen = "127.0.0.1:0"
	err := second.TryStart()
	checkErrorKind(t, "the second server", err, conflict)
	if err == nil || !strings.Contains(err.Error(), "another llmos process is using data directory "+second.Config.DataDir) {
		t.Errorf("starting a second server on the same data directory returned %v, want \"another llmos process is using data directory\"", err)
	}
	submit(t, c, newJobSpec("unharmed", 1, 1, 0), "")
	if err := c.Servers[0].Stop(); err != nil {
		t.Fatal(err)
	}
	c.Servers[0].Start() // the directory lock has been released
	submit(t, c, newJobSpec("again", 1, 1, 0), "")
}
