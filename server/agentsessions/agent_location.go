package agentsessions

import (
	"cmp"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// AgentLocation identifies the host and data directory of a running agent.
type AgentLocation struct {
	Host      string // hostname
	Addr      string // host:port of the agent
	BootID    string // boot ID of the host
	DataDirID string // file system and inode of the agent's data directory
}

// LocationFromHello returns the location that an agent reports in a hello.
func LocationFromHello(h *pb.Hello) AgentLocation {
	return AgentLocation{Host: h.GetHost(), Addr: h.GetNode().GetAddr(), BootID: h.GetNode().GetBootId(), DataDirID: h.GetFolder()}
}

// isSameAgent reports whether two locations have the same data directory and boot ID, so that the
// two agents cannot be running at the same time. An unknown location always matches.
func (l AgentLocation) isSameAgent(o AgentLocation) bool {
	return l.DataDirID == "" || o.DataDirID == "" || l.DataDirID == o.DataDirID && l.BootID == o.BootID
}

// LastKnownNode is the state's record of where a node last ran. The leader uses the record to
// detect a duplicate agent when the node has no session, as after a leader change or a disconnect.
type LastKnownNode struct {
	AgentLocation
	Ready        bool // the node was recently reachable
	HasLiveTasks bool // tasks may still be running on the node
}

// NewLastKnownNode returns the record for n, which may be nil. busy is true if the node has live
// tasks.
func NewLastKnownNode(n *pb.Node, busy bool) LastKnownNode {
	return LastKnownNode{AgentLocation: AgentLocation{Host: n.GetHost(), Addr: n.GetAddr(), BootID: n.GetBootId(), DataDirID: n.GetFolder()}, Ready: n.GetState() == pb.NodeState_NODE_STATE_READY, HasLiveTasks: busy}
}

// allowsConnectFrom reports whether an agent at p may take over the node immediately. An agent with
// a copy of the node's identity on another host would otherwise start duplicates of the node's
// tasks. The original host gets the usual time for an unreachable node to return.
func (l LastKnownNode) allowsConnectFrom(p AgentLocation) bool {
	switch {
	case l.isSameAgent(p), l.Host == p.Host && l.Addr == p.Addr: // file system IDs can change on reboot
		return true
	case l.Host == p.Host && l.DataDirID == p.DataDirID: // restarted with a new address
		return !l.Ready
	}
	return !l.Ready && !l.HasLiveTasks
}

// nodeMovedError returns the error for an agent that connects from a new host while the leader
// still waits for the old host. Agents retry after this error.
func nodeMovedError(node *pb.Node, holder, newcomer AgentLocation) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s last connected from host %s and may still have tasks running there, but host %s is now connecting as the same node", node.GetName(), holder, newcomer).
		Hint("if the node has moved, wait: the new host is accepted after the tasks on the old host are marked as lost")
}

func (l AgentLocation) String() string {
	return cmp.Or(l.Host, "an unnamed host") + " (" + l.Addr + ")"
}

// duplicateIdentityError returns the error for an agent whose node identity is in use on another
// host. Agents exit after this error; see duplicateIdentityField.
func duplicateIdentityError(node *pb.Node, holder, newcomer AgentLocation) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "host %s is already connected as node %s, and host %s is using a copy of the same node identity", holder, node.GetName(), newcomer).
		At(duplicateIdentityField, 0).Hint("on %s, start the agent with a new --data-dir and a join token (llmos token create --role agent); "+
		"if node %s has moved to that host, first stop the old agent on %s", newcomer, node.GetName(), holder)
}

// duplicateIdentityField is the error field by which agents recognize duplicateIdentityError.
const duplicateIdentityField = "data-dir"
