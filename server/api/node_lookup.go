package api

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// Several nodes can have the same name, for example after a host was reinstalled. At most one of them is
// ready.

const maxNodesInError = 5

// findNode returns the node with the given ID, or the node that State.NodeByName selects.
func findNode(st *state.State, name string) (*pb.Node, error) {
	if err := checkFieldLength("node_id", name, maxNameLen); err != nil {
		return nil, err
	}
	if node := st.Node(name); node != nil {
		return node, nil
	}
	if node := st.NodeByName(name); node != nil {
		return node, nil
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no node %q", name).Hint("to list the nodes, run: llmos nodes")
}

// findUniqueNode is like findNode, but rejects a name that several nodes have.
func findUniqueNode(st *state.State, name string) (*pb.Node, error) {
	node, err := findNode(st, name)
	if err != nil || node.Id == name {
		return node, err
	}
	candidates := slices.Collect(st.NodesNamed(name))
	if len(candidates) <= 1 {
		return node, nil
	}
	var described []string
	for _, n := range candidates {
		described = append(described, n.Id+" ("+strings.ToLower(strings.TrimPrefix(n.State.String(), "NODE_STATE_"))+", at "+n.Addr+")")
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%d nodes have the name %s: %s", len(candidates), name, humanize.TruncatedList(described, maxNodesInError)).
		Hint("use the node's ID instead of its name")
}
