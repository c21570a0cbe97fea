package controller

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// agentTooOldReason is the unfit reason for a node whose agent release is no longer supported. The
// node gets no new tasks, but running tasks continue.
const agentTooOldReason = "the agent is more than two releases older than the servers; upgrade llmos on this node"

// filterNodeByVersion adapts a node report to the cluster's versions. A node with an unsupported
// agent is marked as unfit. Before stateversion.Departure, a departing node is marked as unfit.
// Before stateversion.Hooks, so is a node whose prolog or epilog has failed.
func (c *Controller) filterNodeByVersion(agent uint32, n *pb.Node) *pb.Node {
	served := compat.SupportsAgent(c.cfg.Protocol, agent)
	undrained := n.GetDeparture() != nil && !c.st.Supports(stateversion.Departure)
	hookFailed := n.GetHookFailure() != nil && n.HookFailure.Hook != pb.Hook_HOOK_HEALTH_CHECK && !c.st.Supports(stateversion.Hooks)
	if n == nil || served && !undrained && !hookFailed {
		return n
	}
	n = proto.CloneOf(n)
	if undrained && n.Unfit == "" {
		n.Unfit = "the host is about to shut down"
	}
	if hookFailed && n.Unfit == "" {
		n.Unfit = n.HookFailure.Message
	}
	if !served && n.Unfit == "" {
		n.Unfit = agentTooOldReason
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
	node = c.filterNodeByVersion(s.agentProtocol, node)
	c.reports.add(&queuedReport{node: s.node, session: s.id, kind: kind, register: node, listedOrphans: s.inventory.GetStrays(), reports: reports})
}

// reportInventoriesAgain records the fields of the nodes that an earlier state version had to omit.
func (c *Controller) reportInventoriesAgain() {
	for _, id := range slices.Sorted(maps.Keys(c.sessions)) {
		if s := c.sessions[id]; s.inventory != nil {
			c.reportInventory(s, s.inventory)
		}
	}
}
