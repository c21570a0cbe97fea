package state

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// NodeAllowsQueue reports whether a node may receive the tasks and the data of a queue. A node
// without a limit allows every queue, and so does a nil node. A limited node allows its queues and
// their descendants.
func NodeAllowsQueue(n *pb.Node, queue string) bool {
	return len(n.GetQueues()) == 0 || slices.ContainsFunc(n.Queues, func(above string) bool { return IsQueueWithin(queue, above) })
}

// NodeCanReadArtifactsOf reports whether one of a node's queues can use the artifacts that belong to
// queue. Such a node stores replicas if no node in service allows the queue.
func NodeCanReadArtifactsOf(n *pb.Node, queue string) bool {
	return NodeAllowsQueue(n, queue) || slices.ContainsFunc(n.Queues, func(own string) bool { return IsQueueWithin(own, queue) })
}

// TrustsAllQueues is the entry of NodeSandbox.TrustedQueues that stands for every queue.
const TrustsAllQueues = "/"

// NodeTrustsQueue reports whether a node runs the tasks of a queue even if it cannot isolate them.
func NodeTrustsQueue(n *pb.Node, queue string) bool {
	return slices.ContainsFunc(n.GetSandbox().GetTrustedQueues(), func(above string) bool {
		return above == TrustsAllQueues || above != "" && IsQueueWithin(queue, above)
	})
}

// CountNodesExcluding returns how many of the nodes do not allow a queue.
func CountNodesExcluding(nodes []*pb.Node, queue string) (count int) {
	for _, n := range nodes {
		if !NodeAllowsQueue(n, queue) {
			count++
		}
	}
	return count
}
