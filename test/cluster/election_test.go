package cluster_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestNewLeaderIsElectedAfterStopOrCrash first stops a leader gracefully and then kills the next
// one. Each time, another server must become leader in a later term and accept writes.
func TestNewLeaderIsElectedAfterStopOrCrash(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	term := uint64(0)
	for i, end := range []func(*cluster.Server){func(s *cluster.Server) { _ = s.Stop() }, c.Kill} {
		old := c.Leader()
		before := submit(t, c, newJobSpec(fmt.Sprintf("before%d", i), 1, 1, 0), "")
		term = max(term, termOf(old))
		end(old)
		after := submit(t, c, newJobSpec(fmt.Sprintf("after%d", i), 1, 1, 0), "")
		next := c.Leader()
		if now := termOf(next); next == old || now <= term {
			t.Errorf("the new leader has term %d, want another server with a term after %d", now, term)
		}
		s := readState(t, c)
		if s.Job(before) == nil || s.Job(after) == nil {
			t.Errorf("after the leader change, job %s is %v and job %s is %v; want both jobs", before, s.Job(before), after, s.Job(after))
		}
		old.Start()
		c.WaitSameState()
	}
}

// TestReconnectedFollowerDoesNotForceElection partitions a follower for several election timeouts.
// Without pre-vote, its term would grow, and its return would force an election.
func TestReconnectedFollowerDoesNotForceElection(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	timing := stableLeaderTiming()
	c := cluster.Start(t, 3, cluster.WithTiming(timing))
	partitioned := followers(c, c.Leader())[0]
	term := termOf(partitioned)
	c.Network.Cut(partitioned.Config.Listen)
	wait.For(t, "the follower to lose contact with the leader", func() bool {
		id, _, _ := partitioned.Leader()
		return id == ""
	})
	<-time.After(3 * timing.ElectionTimeout) // the follower needs real time to attempt elections
	id := submit(t, c, newJobSpec("meanwhile", 1, 1, 0), "")
	if now := termOf(partitioned); now > term {
		t.Errorf("the partitioned follower raised its term from %d to %d, want no change", term, now)
	}
	leader := c.Leader()
	term = termOf(leader)
	c.Network.Heal(partitioned.Config.Listen)
	wait.For(t, "the follower to reconnect to the leader", func() bool {
		id, _, _ := partitioned.Leader()
		return id != ""
	})
	if now, next := termOf(partitioned), c.Leader(); now != term || next != leader {
		t.Errorf("after the partition healed, the leader is %s in term %d, want %s in term %d", next.Config.Name, now, leader.Config.Name, term)
	}
	wait.For(t, "the follower to catch up", func() bool { return partitioned.LocalState().Job(id) != nil })
	c.WaitSameState()
}

func termOf(s *cluster.Server) uint64 { return s.ClusterStatus(context.Background(), true).Term }
