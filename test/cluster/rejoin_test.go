package cluster_test

import (
	"context"
	"os"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestWipedServerRejoinsWithNewID erases a server's data directory. The server rejoins as a
// non-voter with a new ID, becomes a voter after StableAfter, and replaces the old ID. The live
// voters must form a quorum at all times.
func TestWipedServerRejoinsWithNewID(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(*cluster.Cluster, *cluster.Server) *cluster.Server{
		"same address": func(c *cluster.Cluster, s *cluster.Server) *cluster.Server {
			s.Config.Join, s.Config.Token = c.Addrs(), c.Token(pb.MemberRole_MEMBER_ROLE_SERVER)
			s.Config.Bootstrap = false
			s.Start()
			return s
		},
		"another address": func(c *cluster.Cluster, _ *cluster.Server) *cluster.Server { return c.AddServer() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			timing := server.FastTiming()
			timing.DeadAfter, timing.StableAfter = time.Second, 1500*time.Millisecond
			c := cluster.Start(t, 3, cluster.WithTiming(timing))
			id := submit(t, c, newJobSpec("kept", 1, 1, 0), "r-kept")
			wiped := followers(c, c.Leader())[0]
			oldID := wiped.ServerID()
			_ = wiped.Stop()
			if err := os.RemoveAll(wiped.Config.DataDir); err != nil {
				t.Fatal(err)
			}
			begun := time.Now()
			newcomer := move(c, wiped)
			newID := newcomer.ServerID()
			if newID == oldID {
				t.Fatalf("the wiped server rejoined with its old ID %s, want a new ID", oldID)
			}
			checkRaftConfigsUntilReplaced(t, c, oldID, newID)
			if took := time.Since(begun); took < timing.StableAfter {
				t.Errorf("the new server became a voter %s after its start, want at least StableAfter (%s)", took, timing.StableAfter)
			}
			if again := submit(t, c, newJobSpec("kept", 1, 1, 0), "r-kept"); again != id {
				t.Errorf("the repeated SubmitJob() returned %s, want %s", again, id)
			}
			if c.WaitSameState(); newcomer.LocalState().Job(id) == nil {
				t.Error("the new server lacks the job that was submitted before it joined")
			}
		})
	}
}

// checkRaftConfigsUntilReplaced checks each Raft configuration until the new server has replaced the old one as
// a voter.
func checkRaftConfigsUntilReplaced(t *testing.T, c *cluster.Cluster, oldID, newID string) {
	t.Helper()
	seenWithout := false
	wait.For(t, "the new server to replace the lost server as a voter", func() bool {
		voters, living, newVotes, old := 0, 0, false, false
		for _, s := range c.Leader().ClusterStatus(context.Background(), true).Servers {
			if s.Id == newID {
				newVotes = s.Voter
				seenWithout = seenWithout || !s.Voter
			}
			old = old || s.Id == oldID
			if s.Voter {
				voters++
				if s.Id != oldID {
					living++
				}
			}
		}
		if living < voters/2+1 {
			t.Errorf("%d of %d voters are alive, want a quorum", living, voters)
		}
		return newVotes && !old && voters == 3
	})
	if !seenWithout {
		t.Error("the new server was a voter immediately, want a period as a non-voter")
	}
}
