package rankaddr

import pb "llmos/proto/llmos/v1"

// CanJoinNetworkGroup reports whether n is outbound only, and a connection to its agent shows that its
// tasks are reachable too. With a port mapping, the other ports of the agent's address may lead elsewhere.
func CanJoinNetworkGroup(n *pb.Node) bool {
	return n.GetUnreached() != "" && (!n.BehindNat || n.RanksHost != "")
}
