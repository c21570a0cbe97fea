package fsm

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// A task's log is replicated to other nodes, the log replicas, while the task runs. The replicas
// are chosen at placement and stored in the task record, so any server can find the log after the
// task's node, its agent and the leader have failed.
//
// A node's replicas are its successors in the ring of node IDs. IDs are random, so each node stores
// the logs of about two other nodes, and sends all its own logs to the same two nodes.
const (
	logReplicaCount         = 2
	maxLogReplicaCandidates = 64 // successors in the ring to examine
)

// Costs for ranking log replica candidates; lower is better. A drained node is about to be removed,
// and so is the node of a pool once it is idle. A node in the same rack or zone may fail together
// with the task's node or another replica.
const (
	drainedNodeCost = 100
	poolNodeCost    = 50
	sameRackCost    = 10
	sameZoneCost    = 1
)

// chooseLogReplicas returns the nodes that store the logs of a node's tasks in a queue. Nodes in
// kept are retained if they are ready. The result has fewer than logReplicaCount nodes only if too
// few candidates are ready, and is empty if the node's agent exports logs to external storage.
func (a *applier) chooseLogReplicas(nodeID, queue string, kept []string) (replicas []string) {
	taskNode := a.txn.Node(nodeID)
	if taskNode == nil || taskNode.LogStore {
		return nil
	}
	near := []*pb.Node{taskNode}
	for _, id := range kept {
		if n := a.txn.Node(id); n.GetState() == pb.NodeState_NODE_STATE_READY {
			near, replicas = append(near, n), append(replicas, id)
		}
	}
	var found []*pb.Node
	examined, pooled := 0, 0
	for n := range a.txn.NodesAfter(nodeID) {
		if !state.NodeAllowsQueue(n, queue) {
			continue
		}
		if n.PoolHost == "" {
			examined++
		} else if pooled++; pooled > maxLogReplicaCandidates { // a large pool must not hide the permanent nodes
			continue
		}
		if examined > maxLogReplicaCandidates || len(replicas) >= logReplicaCount {
			break
		}
		if n.State != pb.NodeState_NODE_STATE_READY || slices.Contains(near, n) {
			continue
		}
		if logReplicaCost(n, near) == 0 {
			near, replicas = append(near, n), append(replicas, n.Id)
			continue
		}
		found = append(found, n)
	}
	for len(replicas) < logReplicaCount && len(found) > 0 {
		best := 0
		for i, n := range found {
			if logReplicaCost(n, near) < logReplicaCost(found[best], near) {
				best = i
			}
		}
		near, replicas = append(near, found[best]), append(replicas, found[best].Id)
		found = slices.Delete(found, best, best+1)
	}
	return replicas
}

// logReplicaCost returns the cost of choosing n as a log replica, given the nodes in near that
// already store the log.
func logReplicaCost(n *pb.Node, near []*pb.Node) (cost int) {
	if n.Drain != nil {
		cost += drainedNodeCost
	}
	if n.PoolHost != "" {
		cost += poolNodeCost
	}
	for _, other := range near {
		if rack := n.Labels["rack"]; rack != "" && rack == other.Labels["rack"] {
			cost += sameRackCost
		}
		if zone := n.Labels["zone"]; zone != "" && zone == other.Labels["zone"] {
			cost += sameZoneCost
		}
	}
	return cost
}

// refillLogReplicas replaces missing log replicas for the live tasks of an attempt. The attempt
// record is rewritten too, because that change triggers the leader to update the agents.
func (a *applier) refillLogReplicas(c *pb.KeepLogs) *pb.Fault {
	attempt := a.txn.Attempt(c.JobId, c.Epoch)
	if attempt == nil || attempt.State == pb.AttemptState_ATTEMPT_STATE_ENDED {
		return nil // the attempt ended after the command was proposed
	}
	changed, queue := false, state.JobQueue(a.txn.Job(c.JobId).GetSpec())
	for _, task := range a.txn.JobTasks(c.JobId, c.Epoch) {
		if !state.IsTaskLive(task.State) {
			continue
		}
		replicas := a.chooseLogReplicas(task.NodeId, queue, task.LogKeepers)
		if slices.Equal(replicas, task.LogKeepers) || len(replicas) == 0 {
			continue
		}
		next := state.CopyTask(task)
		next.LogKeepers, changed = replicas, true
		if f := a.txn.PutTask(next); f != nil {
			return f
		}
	}
	if !changed {
		return nil
	}
	return a.txn.PutAttempt(state.CopyAttempt(attempt))
}
