package state

import (
	"iter"

	pb "llmos/proto/llmos/v1"
)

// Node returns the node with the given ID, or nil.
func (s *State) Node(id string) *pb.Node { return lookupRecord(s.nodes, []byte(id)) }

// Nodes iterates over the nodes in ID order.
func (s *State) Nodes() iter.Seq[*pb.Node] { return s.nodes.recordsWithPrefix(nil) }

// SameNodes reports whether s and o share the same node table, compared by pointer.
func (s *State) SameNodes(o *State) bool { return s.nodes == o.nodes }

// NodeByName returns the node with the given name, or nil. If a name was reused, NodeByName prefers
// ready nodes, and then the most recently registered node.
func (s *State) NodeByName(name string) (best *pb.Node) {
	for n := range s.NodesNamed(name) {
		ready, bestIsReady := n.State == pb.NodeState_NODE_STATE_READY, best.GetState() == pb.NodeState_NODE_STATE_READY
		if best == nil || ready && !bestIsReady || ready == bestIsReady && n.RegisteredMs > best.RegisteredMs {
			best = n
		}
	}
	return best
}

// NodesNamed iterates over the nodes with the given name, in the order of their IDs.
func (s *State) NodesNamed(name string) iter.Seq[*pb.Node] {
	return func(yield func(*pb.Node) bool) {
		for id := range valuesWithPrefix(s.nodeNames.Root(), nulTerminatedKey(name)) {
			if !yield(s.Node(id)) {
				return
			}
		}
	}
}

// Node returns the node with the given ID, or nil.
func (t *Txn) Node(id string) *pb.Node { return t.nodes.record([]byte(id)) }

// NodesAfter iterates over the nodes as a ring ordered by ID. It starts with the successor of id
// and ends with id itself.
func (t *Txn) NodesAfter(id string) iter.Seq[*pb.Node] {
	return func(yield func(*pb.Node) bool) {
		for key, r := range t.nodes.Root().AscendFrom([]byte(id)) {
			if key != id && !yield(r.rec) {
				return
			}
		}
		for r := range valuesWithPrefix(t.nodes.Root(), nil) {
			if r.rec.Id > id || !yield(r.rec) {
				return
			}
		}
	}
}

// NodeCount returns the number of nodes.
func (t *Txn) NodeCount() int { return t.nodes.Len() }

// NodeUsingName returns a node other than exceptID that has the given name and is ready or has
// allocations. It returns nil if the name is free.
func (t *Txn) NodeUsingName(name, exceptID string) *pb.Node {
	for _, id := range t.nodeNames.ValuesWithPrefix(nulTerminatedKey(name), -1) {
		n := t.Node(id)
		if id == exceptID {
			continue
		}
		if n.State == pb.NodeState_NODE_STATE_READY || len(t.nodeTasks.ValuesWithPrefix(nulTerminatedKey(id), 1)) > 0 {
			return n
		}
	}
	return nil
}

// PutNode creates or updates a node, and updates the capacity, devices and availability in the
// node's account. It rejects an illegal state transition.
func (t *Txn) PutNode(n *pb.Node) *pb.Fault {
	key := []byte(n.Id)
	old := t.nodes.record(key)
	if f := checkTransition(nodeTransitions, "node", n.Id, old.GetState(), n.State); f != nil {
		return f
	}
	n.ModifyIndex = t.index
	if old != nil && old.Name != n.Name {
		t.nodeNames.Remove(nulTerminatedKey(old.Name, n.Id))
	}
	t.nodeNames.Put(nulTerminatedKey(n.Name, n.Id), n.Id)
	if old == nil || addrOf(old) != addrOf(n) {
		t.nodeAddrs.Put([]byte(n.Id), addrOf(n))
	}
	account := reconcileAccount(n, t.Account(n.Id))
	t.accounts.putRecord(key, account)
	t.nodes.putRecord(key, t.withMissingDevices(n, old, account))
	return nil
}

// DeleteNode deletes a node with its account and events. The node must have no allocations.
func (t *Txn) DeleteNode(id string) {
	n := t.Node(id)
	if n == nil {
		return
	}
	t.nodes.removeRecord([]byte(id))
	t.nodeNames.Remove(nulTerminatedKey(n.Name, id))
	t.nodeAddrs.Remove([]byte(id))
	t.accounts.removeRecord([]byte(id))
	t.deleteEvents(nodeScope(id))
}
