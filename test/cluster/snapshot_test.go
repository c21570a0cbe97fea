package cluster_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/server"
	"llmos/test/cluster"
)

// snapshots returns the highest snapshot index in a server's data directory, and the snapshot names
// in the form <term>-<index>. That part of a name stays the same when the snapshot is sent to
// another server.
func snapshots(t *testing.T, s *cluster.Server) (newest uint64, names map[string]bool) {
	t.Helper()
	names = map[string]bool{}
	entries, err := os.ReadDir(filepath.Join(s.Config.DataDir, "raft", "snapshots"))
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	for _, e := range entries {
		parts := strings.Split(e.Name(), "-") // TERM-INDEX-TIME; an unfinished snapshot ends in .tmp
		if len(parts) != 3 || strings.HasSuffix(e.Name(), ".tmp") {
			continue
		}
		index, err := strconv.ParseUint(parts[1], 10, 64)
		if err != nil {
			t.Fatalf("snapshot %s: %v", e.Name(), err)
		}
		newest = max(newest, index)
		names[parts[0]+"-"+parts[1]] = true
	}
	return newest, names
}

// TestLaggingFollowerCatchesUpFromSnapshot lets a follower fall behind the truncated log, so that
// it must install the leader's snapshot. Its state must then match the other servers and include
// earlier idempotency keys, also after all servers restart from their snapshots.
func TestLaggingFollowerCatchesUpFromSnapshot(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	t.Parallel()
	timing := server.FastTiming()
	timing.SnapshotThreshold, timing.SnapshotInterval, timing.TrailingLogs = 20, 50*time.Millisecond, 5
	c := cluster.Start(t, 3, cluster.WithTiming(timing))
	first := submit(t, c, job("first", 1, 1, 0), "r-first")
	lagging := followers(c, c.Leader())[0]
	last := c.WaitSameState().Index()
	_ = lagging.Stop()
	for i := range 60 {
		submit(t, c, job(fmt.Sprintf("job%d", i), 1, 1, 0), fmt.Sprintf("r-%d", i))
	}
	leader := c.Leader()
	var offered map[string]bool
	cluster.Wait(t, "a snapshot that ends the follower's log", func() bool {
		newest, names := snapshots(t, leader)
		offered = names
		return newest > last+2*timing.TrailingLogs+timing.SnapshotThreshold
	})
	lagging.Start()
	c.WaitSameState()
	_, taken := snapshots(t, lagging)
	_, newer := snapshots(t, leader) // the leader may have taken a newer snapshot before sending one
	maps.Copy(offered, newer)
	if !overlap(offered, taken) {
		t.Errorf("the follower has snapshots %v and the leader offered %v: none was installed", taken, offered)
	}
	if r := lagging.LocalState().RequestRecord("r-30"); r == nil || lagging.LocalState().RequestRecord("r-first").GetJobId() != first {
		t.Errorf("the restored server does not know the keys: %v, %v", r, lagging.LocalState().RequestRecord("r-first"))
	}

	for _, s := range c.Servers {
		_ = s.Stop()
	}
	for _, s := range c.Servers {
		s.Start()
	}
	c.Leader()
	hash := c.WaitSameState().Hash()
	resp, err := c.Client().SubmitJob(c.Context(), request("r-first", job("first", 1, 1, 0)))
	if err != nil || resp.JobId != first || !resp.RepeatedRequest {
		t.Errorf("the repeated request gave %v, %v, want %s", resp, err, first)
	}
	_, err = c.Client().SubmitJob(c.Context(), request("r-first", job("other", 1, 1, 0)))
	wantKind(t, "the key with another job", err, conflict)
	if again := c.WaitSameState(); again.Hash() != hash {
		t.Error("repeated requests changed the state")
	}
}

func overlap(a, b map[string]bool) bool {
	for name := range a {
		if b[name] {
			return true
		}
	}
	return false
}
