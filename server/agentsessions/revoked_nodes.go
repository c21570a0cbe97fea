package agentsessions

import (
	"sync"

	pb "llmos/proto/llmos/v1"
)

// This file holds the list of revoked nodes that the server sends to agents. A revoked node's
// certificate stays valid until expiry, so agents need the list to reject that node's connections.

// RevokedNodes is the server's latest list of revoked nodes. The zero value is an empty list.
type RevokedNodes struct {
	mu      sync.Mutex
	index   uint64 // log index of the last access policy change
	nodes   []*pb.ShutNode
	changed chan struct{}
}

// Update loads the list from an access policy. It reports whether the policy has changed since the
// previous call.
func (n *RevokedNodes) Update(policy *pb.AccessPolicy) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if policy.GetModifyIndex() == n.index {
		return false
	}
	n.index, n.nodes = policy.GetModifyIndex(), policy.GetShutNodes()
	if n.changed != nil {
		close(n.changed)
		n.changed = nil
	}
	return true
}

// AgentMessage returns the message that sends the list to an agent, and a channel that is closed
// when the policy changes. The message is nil if the access policy has never been modified.
func (n *RevokedNodes) AgentMessage() (*pb.ServerMessage, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.changed == nil {
		n.changed = make(chan struct{})
	}
	if n.index == 0 {
		return nil, n.changed
	}
	return &pb.ServerMessage{Message: &pb.ServerMessage_Shut{Shut: &pb.ShutNodes{Nodes: n.nodes}}}, n.changed
}
