package controller

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// stateVersionDevices is the state version that added the BLOCKED device health; see
// fsm/version.go.
const stateVersionDevices = 3

// stateVersionModelSizes is the state version since which a GPU model name without a memory size
// matches every size.
const stateVersionModelSizes = 7

// stateVersionDeparture is the state version that added Node.departure.
const stateVersionDeparture = 7

// agentTooOldReason is the unfit reason for a node whose agent release is no longer supported. The
// node gets no new tasks, but running tasks continue.
const agentTooOldReason = "the agent is more than two releases older than the servers; upgrade llmos on this node"

// filterNodeByVersion adapts a node report to the cluster's versions. A node with an unsupported
// agent is marked as unfit. Before stateVersionDevices, a BLOCKED device is reported as FAILED,
// which also keeps new tasks off the device. Before stateVersionDeparture, a departing node is marked
// as unfit.
func (c *Controller) filterNodeByVersion(agent uint32, n *pb.Node) *pb.Node {
	served, blocked := compat.SupportsAgent(c.cfg.Protocol, agent), c.st.Cluster().GetStateVersion() >= stateVersionDevices
	undrained := n.GetDeparture() != nil && c.st.Cluster().GetStateVersion() < stateVersionDeparture
	if n == nil || served && blocked && !undrained {
		return n
	}
	n = proto.CloneOf(n)
	if undrained && n.Unfit == "" {
		n.Unfit = "the host is about to shut down"
	}
	if !served && n.Unfit == "" {
		n.Unfit = agentTooOldReason
	}
	if blocked {
		return n
	}
	for _, d := range n.Devices {
		d.PciePath, d.Nvlinks = "", 0
		if d.Health == pb.DeviceHealth_DEVICE_HEALTH_BLOCKED {
			d.Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED
		}
	}
	return n
}

// reportInventory queues an agent's description of its node.
func (c *Controller) reportInventory(s *session, n *pb.Node) {
	s.inventory = n
	c.reports.add(&queuedReport{node: s.node, session: s.id, kind: reportInventory, register: c.filterNodeByVersion(s.agentProtocol, n)})
}

// reportInventoriesAgain records the fields of the nodes that an earlier state version had to omit.
func (c *Controller) reportInventoriesAgain() {
	for _, id := range slices.Sorted(maps.Keys(c.sessions)) {
		if s := c.sessions[id]; s.inventory != nil {
			c.reportInventory(s, s.inventory)
		}
	}
}
