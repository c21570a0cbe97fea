package controller

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file keeps new work away from outdated agents. An agent is outdated if its release is older than the
// cluster's state version. The state version therefore implies what every agent with new work supports.

// markOutdatedAgent returns the node record of a session, marked as unfit if the agent is outdated. An unfit
// node gets no new tasks, and its running tasks continue.
func (c *Controller) markOutdatedAgent(s *session, n *pb.Node) *pb.Node {
	required := c.st.Cluster().GetStateVersion()
	if n == nil || compat.Release(s.agentProtocol) >= required {
		delete(c.view.outdatedAgents, s.node)
		return n
	}
	c.view.outdatedAgents[s.node] = true
	n = proto.CloneOf(n)
	n.OnlyDiskFull = false
	if n.Unfit != "" {
		n.Unfit += "; "
	}
	n.Unfit += fmt.Sprintf("the agent is older than llmos 0.%d, which the cluster requires; upgrade llmos on this node", required)
	return n
}

// AgentReleases returns the release of each connected agent, by node ID.
func (c *Controller) AgentReleases() map[string]uint32 {
	releases := make(map[string]uint32, len(c.sessions))
	for id, s := range c.sessions { // unordered: each entry is handled independently
		releases[id] = compat.Release(s.agentProtocol)
	}
	return releases
}
