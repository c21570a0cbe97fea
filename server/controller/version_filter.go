package controller

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// filterNodeByVersion adapts a node report to the cluster's state version. Before
// stateversion.Departure, a departing node is marked as unfit. Before stateversion.Hooks, so is a node
// whose prolog or epilog has failed.
func (c *Controller) filterNodeByVersion(n *pb.Node) *pb.Node {
	undrained := n.GetDeparture() != nil && !c.st.Supports(stateversion.Departure)
	hookFailed := n.GetHookFailure() != nil && n.HookFailure.Hook != pb.Hook_HOOK_HEALTH_CHECK && !c.st.Supports(stateversion.Hooks)
	if n == nil || !undrained && !hookFailed {
		return n
	}
	n = proto.CloneOf(n)
	if undrained && n.Unfit == "" {
		n.Unfit = "the host is about to shut down"
	}
	if hookFailed && n.Unfit == "" {
		n.Unfit = n.HookFailure.Message
	}
	return n
}

// reportInventory queues an agent's description of its node.
func (c *Controller) reportInventory(s *session, n *pb.Node) {
	s.inventory = n
	c.queueRegistration(s, reportInventory, nil)
}

// queueRegistration queues the node record that follows from the agent's latest inventory.
func (c *Controller) queueRegistration(s *session, kind reportKind, reports []*pb.TaskReport) {
	s.unlistedOrphans = c.unlistedOrphans(s)
	node := withOrphans(s.inventory, s.unlistedOrphans)
	c.trackNetworkGroup(s)
	node = withNetworkGroup(node, c.networks.Group(s.node))
	node = c.filterNodeByVersion(node)
	node = c.markOutdatedAgent(s, node)
	c.reports.add(&queuedReport{node: s.node, session: s.id, kind: kind, register: node, listedOrphans: s.inventory.GetStrays(), reports: reports})
}

// reportInventoriesAgain records the fields of the nodes that an earlier state version had to omit.
// It also marks the agents that the new state version makes outdated.
func (c *Controller) reportInventoriesAgain() {
	for _, id := range slices.Sorted(maps.Keys(c.sessions)) {
		if s := c.sessions[id]; s.inventory != nil {
			c.reportInventory(s, s.inventory)
		}
	}
}
