package autopilot

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file makes an upgrade wait for the agents, because an agent that is older than the state version
// gets no new tasks.

const (
	// unreachableAgentWait is how long an unreachable node can block an upgrade. The wait covers a reboot
	// or a short network outage. An outdated agent that returns later gets no new tasks.
	unreachableAgentWait = 10 * time.Minute
	// maxBlockingNodesListed is the maximum number of nodes that the status of an upgrade names.
	maxBlockingNodesListed = 10
)

// Agents is the leader's version information about the agents.
type Agents struct {
	Nodes    iter.Seq[*pb.Node]
	Releases map[string]uint32 // release of each connected agent, by node ID
	NowMS    int64             // cluster time
}

// Blocking returns the sorted names of the nodes that block an upgrade to a state version. unreachable
// has the nodes without a session, which block only for a limited time.
func (a Agents) Blocking(version uint32) (connected, unreachable []string) {
	for n := range a.Nodes {
		if release, isConnected := a.Releases[n.Id]; isConnected {
			if release < version {
				connected = append(connected, n.Name)
			}
			continue
		}
		// A node that is still recorded as ready has yet to connect to a new leader.
		mayReturnSoon := n.State == pb.NodeState_NODE_STATE_READY || a.NowMS-n.StateSinceMs < unreachableAgentWait.Milliseconds()
		if mayReturnSoon && compat.ReleaseOfVersion(n.Version) < version {
			unreachable = append(unreachable, n.Name)
		}
	}
	slices.Sort(connected)
	slices.Sort(unreachable)
	return connected, unreachable
}

// waitForAgents records in u the nodes that block its next state version, if there are any.
func waitForAgents(u *pb.Upgrade, agents Agents) {
	connected, unreachable := agents.Blocking(u.StateVersionNext)
	var causes []string
	if len(connected) > 0 {
		causes = append(causes, fmt.Sprintf("%s %s running an agent older than llmos 0.%d",
			humanize.TruncatedList(connected, maxBlockingNodesListed), humanize.IsOrAre(len(connected)), u.StateVersionNext))
	}
	if len(unreachable) > 0 {
		causes = append(causes, fmt.Sprintf("%s %s unreachable and not upgraded (an unreachable node blocks the upgrade for %.0f minutes)",
			humanize.TruncatedList(unreachable, maxBlockingNodesListed), humanize.IsOrAre(len(unreachable)),
			unreachableAgentWait.Minutes()))
	}
	names := slices.Concat(connected, unreachable)
	u.WaitsFor = strings.Join(causes, "; ")
	u.BlockingNodes = names[:min(len(names), maxBlockingNodesListed)]
	u.BlockingNodeCount = int32(len(names))
}
