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
	"llmos/test/harness/wait"
)

// listSnapshots returns the highest snapshot index in a server's data directory, and the snapshot
// names in the form <term>-<index>. That part of a name stays the same when the snapshot is sent to
// another server.
func listSnapshots(t *testing.T, s *cluster.Server) (newest uint64, names map[string]bool) {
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
			t.Fatalf("cannot parse the index of snapshot %s: %v", e.Name(), err)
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
	first := submit(t, c, newJobSpec("first", 1, 1, 0), "r-first")
	lagging := followers(c, c.Leader())[0]
	last := c.WaitSameState().Index()
	_ = lagging.Stop()
	for i := range 60 {
		submit(t, c, newJobSpec(fmt.Sprintf("job%d", i), 1, 1, 0), fmt.Sprintf("r-%d", i))
	}
	leader := c.Leader()
	var offered map[string]bool
	wait.For(t, "a snapshot beyond the follower's log", func() bool {
		newest, names := listSnapshots(t, leader)
		offered = names
		return newest > last+2*timing.TrailingLogs+timing.SnapshotThreshold
	})
	lagging.Start()
	c.WaitSameState()
	_, taken := listSnapshots(t, lagging)
	_, newer := listSnapshots(t, leader) // the leader may have taken a newer snapshot before sending one
	maps.Copy(offered, newer)
	if !haveCommonKey(offered, taken) {
		t.Errorf("the follower has the snapshots %v, want one of the leader's snapshots %v", taken, offered)
	}
	if r := lagging.LocalState().RequestRecord("r-30"); r == nil || lagging.LocalState().RequestRecord("r-first").GetJobId() != first {
		t.Errorf("the restored server has the request records %v and %v, want records for r-30 and r-first", r, lagging.LocalState().RequestRecord("r-first"))
	}

	for _, s := range c.Servers {
		_ = s.Stop()
	}
	for _, s := range c.Servers {
		s.Start()
	}
	c.Leader()
	hash := c.WaitSameState().Hash()
	resp, err := c.Client().SubmitJob(c.Context(), newSubmitRequest("r-first", newJobSpec("first", 1, 1, 0)))
	if err != nil || resp.JobId != first || !resp.RepeatedRequest {
		t.Errorf("the repeated SubmitJob() returned %v, %v, want %s", resp, err, first)
	}
	_, err = c.Client().SubmitJob(c.Context(), newSubmitRequest("r-first", newJobSpec("other", 1, 1, 0)))
	checkErrorKind(t, "the key with another job", err, conflict)
	if again := c.WaitSameState(); again.Hash() != hash {
		t.Error("the state hash changed after repeated requests, want no change")
	}
}

func haveCommonKey(a, b map[string]bool) bool {
	for name := range a {
		if b[name] {
			return true
		}
	}
	return false
}
