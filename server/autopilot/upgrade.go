package autopilot

import (
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file decides when to raise the cluster's state version. The version is raised one day after
// the last server was upgraded to a binary that supports the version. Until then, servers can be
// rolled back. The raise also waits for the agents; see upgrade_agents.go.

// AutoUpgradeDelay is how long the cluster stays at its state version after all servers support a
// newer version. A cluster with one server has no delay.
const AutoUpgradeDelay = 24 * time.Hour

// ServerVersion is the leader's version information about one member of the Raft configuration.
type ServerVersion struct {
	ID, Addr        string
	BinaryVersion   string        // version of the server's binary
	Reachable       bool          // the last status probe succeeded
	MaxStateVersion uint32        // newest state version that the binary supports; 0 if not reported
	SupportedFor    time.Duration // how long the server has supported that version, by its own clock
	Held            bool          // the server has an upgrade hold
}

// PlanUpgrade returns the status of the upgrade. current is the cluster's state version, and newest
// is the newest version that the leader supports. Each server measures SupportedFor with its own
// clock and the shortest duration counts, so one fast clock cannot shorten the rollback period.
func PlanUpgrade(current, newest uint32, servers []ServerVersion, agents Agents) *pb.Upgrade {
	u := &pb.Upgrade{StateVersion: current, StateVersionNext: newest, RaiseInMs: -1}
	if newest <= current {
		return u
	}
	since := AutoUpgradeDelay
	for _, s := range servers {
		u.Held = u.Held || s.Held
		u.StateVersionNext = min(u.StateVersionNext, s.MaxStateVersion)
		since = min(since, s.SupportedFor)
	}
	u.StateVersionNext = max(u.StateVersionNext, current)
	if len(servers) == 1 {
		since = AutoUpgradeDelay
	}
	if u.WaitsFor = upgradeBlocker(current, servers); u.WaitsFor == "" {
		waitForAgents(u, agents)
	}
	if u.WaitsFor != "" {
		u.StateVersionNext = current
		return u
	}
	if !u.Held {
		u.RaiseInMs = (AutoUpgradeDelay - since).Milliseconds()
	}
	return u
}

// upgradeBlocker describes the server that blocks the upgrade, or returns "" if no server does.
// Unreachable servers are reported before servers with an old binary.
func upgradeBlocker(current uint32, servers []ServerVersion) string {
	for _, s := range servers {
		if !s.Reachable {
			return fmt.Sprintf("server %s at %s is unreachable and may run an older llmos version", s.ID, s.Addr)
		}
	}
	for _, s := range servers {
		if s.MaxStateVersion <= current {
			return fmt.Sprintf("server %s at %s runs llmos %s, which supports only state versions up to %d",
				s.ID, s.Addr, s.BinaryVersion, s.MaxStateVersion)
		}
	}
	return ""
}

// UpgradeHint returns advice for completing an upgrade, or "" if no upgrade is pending.
func UpgradeHint(u *pb.Upgrade) string {
	switch {
	case u.BlockingNodeCount > 0:
		return humanize.UpgradeAgentsHint
	case u.WaitsFor != "":
		return "upgrade and start that server, or remove the server from the cluster: llmos server rm SERVER"
	case u.StateVersionNext > u.StateVersion:
		return "when you no longer need to roll back any server to the previous version, run: llmos upgrade finish"
	}
	return ""
}
