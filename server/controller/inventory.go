package controller

import (
	"maps"
	"slices"

	pb "llmos/proto/llmos/v1"
)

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
