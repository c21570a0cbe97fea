package slurm

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// PartitionLabel is the node label whose values are partitions, in addition to the queues.
const PartitionLabel = "partition"

// IsSchedulable reports whether a node accepts new tasks.
func IsSchedulable(n *pb.Node) bool {
	return n.State == pb.NodeState_NODE_STATE_READY && n.Drain == nil && n.Unfit == ""
}

// NodeState returns the long and short names of a node's state.
func NodeState(n *pb.NodeView) (long, short string) {
	isDrained := n.Node.Drain != nil || n.Node.Unfit != ""
	freeCPUs := (n.Node.CpuMilli - n.Account.GetCpuAllocated()) / 1000
	switch {
	case n.Node.State != pb.NodeState_NODE_STATE_READY:
		return "down*", "down*"
	case isDrained && n.Tasks > 0:
		return "draining", "drng"
	case isDrained:
		return "drained", "drain"
	case n.Tasks == 0:
		return "idle", "idle"
	case freeCPUs <= 0:
		return "allocated", "alloc"
	}
	return "mixed", "mix"
}

// MatchesNodeState applies the fields of f that select nodes by their state.
func MatchesNodeState(f *pb.SlurmNodeFilter, n *pb.NodeView) bool {
	isReady := n.Node.State == pb.NodeState_NODE_STATE_READY
	if f.Dead && isReady || f.Responding && !isReady || f.Unschedulable && IsSchedulable(n.Node) {
		return false
	}
	long, short := NodeState(n)
	return len(f.States) == 0 || slices.ContainsFunc(f.States, func(name string) bool {
		name = strings.ToLower(name)
		return name == "all" || name == short || strings.HasPrefix(long, name) || long == "mixed" && strings.HasPrefix(name, "alloc")
	})
}
