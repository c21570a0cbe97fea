package upgrade

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/proto/compat"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// TestServersUpgradeOneByOneAcrossSkippedRelease upgrades three servers from the release before the previous one.
// Each server replays its log from another snapshot. The agent stays at the old release.
func TestServersUpgradeOneByOneAcrossSkippedRelease(t *testing.T) {
	old, bin := binariesOfBase(t, func(base release) bool { return base.StateVersion == compat.PreviousRelease-1 })
	thresholds := []string{"1", "50", "1000000"}
	c := fixture.Start(t, rig.Config{Bin: old, Servers: len(thresholds), Agents: 1, Devices: "none", Timing: "fast",
		CopyBinaries: true, NoSharedDir: true,
		ServerArgs: func(i int) []string { return []string{"--gateway", "none", "--snapshot-threshold", thresholds[i]} }})
	r := &rollingUpgrade{t: t, ctx: c.Ctx, c: c, current: filepath.Join(bin, "llmos"), upgraded: map[*rig.Process]bool{}}
	var jobs []string
	runJob := func() {
		name := fmt.Sprintf("job%d", len(jobs))
		c.MustRun("run", "--name", name, "--cpu", "10m", "--workdir", "/", "--", "true")
		c.WaitForJob(name, "finish", isFinished)
		jobs = append(jobs, name)
	}
	wait.NoError(t, func() error {
		runJob()
		first, second := lastSnapshotIndex(c, c.Servers[0]), lastSnapshotIndex(c, c.Servers[1])
		if second == 0 || first <= second {
			return fmt.Errorf("the servers have snapshots at the indexes %d and %d, want two different snapshots", first, second)
		}
		return nil
	})

	c.Bin = bin // upgraded servers reject the old CLI
	r.restartWithBinary(c.Servers[0], r.current)
	for !hasHandedOverLeadership(c, c.Servers[0]) {
		r.killLeader()
	}
	runJob()
	r.checkStateVersion(compat.PreviousRelease - 1)
	r.restartWithBinary(c.Servers[1], r.current)
	runJob()
	r.checkStateVersion(compat.PreviousRelease - 1)
	r.restartWithBinary(c.Servers[2], r.current)
	r.createKey("upgraded")

	wait.NoError(t, func() error { return compareServerStates(c) })
	c.MustRun(append([]string{"wait"}, jobs...)...)
	agent := c.Agents[0]
	c.WaitForStdout(agent.Name+": not accepting new tasks: the agent is older than llmos 0.", "nodes")
	c.MustRun("run", "--name", "waits", "--cpu", "10m", "--workdir", "/", "--", "true")
	c.WaitForStdout(agent.Name+" is running an outdated agent", "why", "waits")
	r.restartWithBinary(agent, r.current)
	c.MustRun("wait", "waits")
	wait.NoError(t, func() error { return compareServerStates(c) })
}

// hasHandedOverLeadership reports whether a server has won an election, and has then found an outdated server.
func hasHandedOverLeadership(c *fixture.Cluster, server *rig.Process) bool {
	log, err := os.ReadFile(server.LogFile)
	c.Must(err)
	return bytes.Contains(log, []byte("too old for a rolling upgrade"))
}

// lastSnapshotIndex returns the log index of a server's last snapshot, or 0 if the server has none.
func lastSnapshotIndex(c *fixture.Cluster, server *rig.Process) (last uint64) {
	// A complete snapshot's directory is named TERM-INDEX-TIME.
	dirs, err := filepath.Glob(filepath.Join(server.DataDir, "raft", "snapshots", "*-*-*[0-9]"))
	c.Must(err)
	for _, dir := range dirs {
		index, err := strconv.ParseUint(strings.Split(filepath.Base(dir), "-")[1], 10, 64)
		c.Must(err)
		last = max(last, index)
	}
	return last
}

// compareServerStates returns an error unless all servers have the same state, at a state version that they serve.
func compareServerStates(c *fixture.Cluster) error {
	statuses, err := c.LocalStatuses(c.Ctx)
	if err != nil {
		return err
	}
	first := statuses[0]
	for i, s := range statuses {
		name := c.Servers[i].Name
		switch {
		case s.StateVersion < compat.PreviousRelease:
			return fmt.Errorf("%s has state version %d, want at least %d", name, s.StateVersion, compat.PreviousRelease)
		case s.StateIndex != first.StateIndex:
			return fmt.Errorf("%s is at index %d, want %d as the first server", name, s.StateIndex, first.StateIndex)
		case !bytes.Equal(s.StateHash, first.StateHash):
			err := fmt.Errorf("%s has the state hash %x at index %d, want %x", name, s.StateHash, s.StateIndex, first.StateHash)
			return wait.Permanent(err)
		}
	}
	return nil
}
