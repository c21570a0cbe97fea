package api

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// maxUnfitNodesListed limits ClusterStatus.UnfitNodes.
const maxUnfitNodesListed = 10

// summarizeUnfitNodes counts the ready nodes that are unfit, and returns the first ones by name. The last
// report of an unreachable node may be out of date.
func summarizeUnfitNodes(st *state.State) (count int32, first []*pb.UnfitNode) {
	var all []*pb.UnfitNode
	for n := range st.Nodes() {
		if n.State == pb.NodeState_NODE_STATE_READY && n.Unfit != "" {
			all = append(all, &pb.UnfitNode{Name: n.Name, Reason: n.Unfit})
		}
	}
	slices.SortFunc(all, func(a, b *pb.UnfitNode) int { return strings.Compare(a.Name, b.Name) })
	return int32(len(all)), all[:min(len(all), maxUnfitNodesListed)]
}
