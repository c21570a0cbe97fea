package clustercmd

import (
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/util/humanize"
)

// maxGroupMembersShown limits the names in the description of a network group.
const maxGroupMembersShown = 5

// networkGroupMembers returns the sorted names of the nodes in each network group.
func networkGroupMembers(nodes []*pb.NodeView) map[string][]string {
	groups := map[string][]string{}
	for _, n := range nodes {
		if id := n.GetNode().GetNetworkGroup(); id != "" {
			groups[id] = append(groups[id], n.Node.Name)
		}
	}
	for _, names := range groups {
		slices.Sort(names)
	}
	return groups
}

// describeNetworkGroup explains which multi-node jobs an outbound-only node can run. groups is nil if
// the other nodes are unknown.
func describeNetworkGroup(n *pb.Node, groups map[string][]string) string {
	const remedy = "Allow inbound TCP and UDP on that port, or start the agent with --advertise ADDRESS"
	members := groups[n.NetworkGroup]
	switch {
	case !rankaddr.CanJoinNetworkGroup(n):
		return "The node runs no multi-node jobs, because that address is not the agent's own. " + remedy
	case n.NetworkGroup == "":
		return "The node runs no multi-node jobs until its agent has probed the other nodes. " + remedy
	case groups == nil:
		return "Multi-node jobs can use the node only with the nodes of its network group. To list them, run: llmos nodes"
	case len(members) == 1:
		return "The node reaches no other outbound-only node, so it runs no multi-node jobs. " + remedy
	}
	return "Multi-node jobs can run within its network group: " + humanize.TruncatedList(members, maxGroupMembersShown)
}
