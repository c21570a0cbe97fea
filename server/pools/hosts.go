package pools

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file classifies and counts the hosts of a pool.

// goneAfterMS is how long a node must be unreachable to count as gone. Only a node with tasks is
// ever marked as lost.
const goneAfterMS = 60_000

// hostCounts counts the hosts of a pool.
type hostCounts struct {
	all      int
	starting int
	live     int // hosts that are starting or have joined
	usable   int // the live hosts that count toward the minimum
}

func countHosts(st *state.State, p *pb.Pool, nowMS int64) (c hostCounts) {
	for h := range st.PoolHosts(p.Spec.Name) {
		n := st.Node(h.NodeId)
		if state.IsKeptAfterDeparture(st, n) {
			continue
		}
		c.all++
		if h.State == pb.PoolHostState_POOL_HOST_STATE_DELETING {
			continue
		}
		c.live++
		if n == nil {
			c.starting++
		}
		if n == nil || countsTowardMinimum(st, n, nowMS) {
			c.usable++
		}
	}
	return c
}

// headroom returns the number of hosts that a pool may request now.
func headroom(p *pb.Pool, c hostCounts, nowMS int64) int {
	if nowMS < p.Failure.GetRetryMs() {
		return 0
	}
	_, maxHosts := state.PoolLimits(p)
	return max(maxHosts-c.all, 0)
}

// laterHeadroom returns the number of hosts that a pool may request after its retry delay and its
// deletions have ended, if the pool also releases its replaceable nodes.
func laterHeadroom(st *state.State, p *pb.Pool, c hostCounts, nowMS int64) int {
	_, maxHosts := state.PoolLimits(p)
	return max(maxHosts-c.live+len(replaceableNodes(st, p, nowMS)), 0)
}

// replaceableNodes returns the nodes that are gone, are departing or have failed their trial, and
// that a pool could release now without a loss.
func replaceableNodes(st *state.State, p *pb.Pool, nowMS int64) (nodes []*pb.Node) {
	content := state.NewContentIndex(st)
	for _, n := range poolNodes(st, p) {
		isUseless := isGone(n, nowMS) || n.Departure != nil || hasFailedTrial(st, n)
		if !isUseless || isHeld(n) || isReserved(st, n) {
			continue
		}
		o := findObstacles(content, n, nil, nowMS)
		o.loss.LogsUnchecked = false // the count follows the release's own drain
		if !o.hasWork() && o.describe() == "" {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// isUsable reports whether a node can run tasks, now or after it has reconnected.
func isUsable(n *pb.Node) bool {
	return n.State != pb.NodeState_NODE_STATE_LOST && n.Unfit == "" && n.Departure == nil && (n.HookFailure == nil || n.Drain == nil)
}

// isGone reports whether a pool no longer waits for a node to reconnect. The host may still return.
func isGone(n *pb.Node, nowMS int64) bool {
	if n.State == pb.NodeState_NODE_STATE_SILENT {
		return n.Departure != nil || nowMS-n.StateSinceMs >= goneAfterMS
	}
	return n.State == pb.NodeState_NODE_STATE_LOST
}

func hasFailedTrial(st *state.State, n *pb.Node) bool {
	return st.PoolHost(n.PoolHost).GetTrialFailure() != ""
}

func countsTowardMinimum(st *state.State, n *pb.Node, nowMS int64) bool {
	return isUsable(n) && !isGone(n, nowMS) && !hasFailedTrial(st, n)
}
