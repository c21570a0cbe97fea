package pools

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file decides which hosts a pool releases. A release drains the node, waits until the node's
// content has a copy on a node in service, and then removes the node.

// idleTimes records since when each node has been unused, by node ID. A new leader starts again.
type idleTimes map[string]idleTime

type idleTime struct {
	sinceMS    int64
	account    *pb.NodeAccount // changes with every allocation, so a short task between two scans is noticed
	wasDrained bool            // by the pool, at the latest scan
	// replaced is true if the node is released without waiting for the idle timeout.
	replaced bool
}

// update returns the idle times at nowMS. A node that a pending job needs is not idle.
func (old idleTimes) update(st *state.State, needed map[string]bool, nowMS int64) idleTimes {
	next := idleTimes{}
	for p := range st.Pools() {
		for _, n := range poolNodes(st, p) {
			if needed[n.Id] || hasTasks(st, n, nowMS) || isReserved(st, n) {
				continue
			}
			t, known := old[n.Id]
			account := st.Account(n.Id)
			isDrained := n.Drain.GetForPool()
			// The start and the end of the pool's drain also change the account.
			if !known || t.account != account && !isDrained && !t.wasDrained {
				t = idleTime{sinceMS: nowMS}
			}
			t.account = account
			t.wasDrained = isDrained
			t.replaced = false
			next[n.Id] = t
		}
	}
	return next
}

// markReplaced selects the replaceable nodes that are released at once: those that have failed their
// trial or have departed, and as many others as the pool lacks places for new hosts. The remaining
// nodes get the idle timeout to return, because their hosts may only be rebooting.
func (idle idleTimes) markReplaced(st *state.State, replaceable []*pb.Node, missingPlaces int) {
	var certain, uncertain []*pb.Node
	for _, n := range replaceable {
		_, isIdle := idle[n.Id]
		hasDeparted := n.Departure != nil && n.State != pb.NodeState_NODE_STATE_READY
		switch {
		case !isIdle:
		case hasDeparted || hasFailedTrial(st, n) || n.Drain.GetForPool():
			certain = append(certain, n)
		default:
			uncertain = append(uncertain, n)
		}
	}
	slices.SortStableFunc(uncertain, func(a, b *pb.Node) int { return cmp.Compare(a.StateSinceMs, b.StateSinceMs) })
	further := min(max(missingPlaces-len(certain), 0), len(uncertain))
	for _, n := range append(certain, uncertain[:further]...) {
		t := idle[n.Id]
		t.replaced = true
		idle[n.Id] = t
	}
}

func poolNodes(st *state.State, p *pb.Pool) (nodes []*pb.Node) {
	for h := range st.PoolHosts(p.Spec.Name) {
		if n := st.Node(h.NodeId); n != nil {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// hasTasks reports whether a node runs a task, including a task that a restored state lacks.
func hasTasks(st *state.State, n *pb.Node, nowMS int64) bool {
	return st.LiveTaskCount(n.Id) > 0 || len(n.Strays) > 0 && !isGone(n, nowMS)
}

func isReserved(st *state.State, n *pb.Node) bool {
	for r := range st.Reservations() {
		if slices.Contains(r.NodeIds, n.Id) {
			return true
		}
	}
	return false
}

// isHeld reports whether a node has a drain that the pool must not replace. An operator may be
// examining the host.
func isHeld(n *pb.Node) bool {
	return n.Drain != nil && !n.Drain.ForPool && !n.Drain.ForDeparture && !n.Drain.ForHook
}

// planReleases returns the commands that start, cancel and complete the releases of hosts.
func planReleases(st *state.State, idle idleTimes, servers []*pb.ServerStatus, nowMS int64) (changes []*pb.ChangePool) {
	var all, leaving []*pb.Node
	for p := range st.Pools() {
		nodes := poolNodes(st, p)
		all, leaving = append(all, nodes...), append(leaving, selectSurplus(st, p, nodes, idle, nowMS)...)
	}
	leaves := map[string]bool{}
	found := map[string]obstacles{}
	content := state.NewContentIndex(st)
	for _, n := range leaving {
		leaves[n.Id] = true
		found[n.Id] = findObstacles(content, n, servers, nowMS)
	}
	hasTarget := len(leaving) > 0 && hasStayingNode(st, found)
	if holder := selectContentHolder(content, leaving, found, hasTarget); holder != nil {
		delete(leaves, holder.Id)
		hasTarget = true
	}
	for _, n := range all {
		switch drain := leaves[n.Id]; {
		case drain != n.Drain.GetForPool():
			changes = append(changes, &pb.ChangePool{Name: n.PoolHost, Change: &pb.ChangePool_Drain{Drain: drain}})
		case drain && found[n.Id].allowRelease(hasTarget):
			changes = append(changes, &pb.ChangePool{Name: n.PoolHost, Change: &pb.ChangePool_Release{Release: true}})
		}
	}
	return changes
}

// selectSurplus returns the nodes that a pool does not need: those above its maximum, and those above its
// minimum that have been idle for too long. An idle host that has missing GPUs or is being replaced
// leaves at once.
func selectSurplus(st *state.State, p *pb.Pool, nodes []*pb.Node, idle idleTimes, nowMS int64) (surplus []*pb.Node) {
	minHosts, maxHosts := state.PoolLimits(p)
	c := countHosts(st, p, nowMS)
	kept, usable := c.live, c.usable
	rank := func(n *pb.Node) int { // lower ranks leave first
		_, isIdle := idle[n.Id]
		return slices.Index([]bool{!countsTowardMinimum(st, n, nowMS), isIdle && n.Drain.GetForPool(), isIdle, n.Drain.GetForPool(), true}, true)
	}
	nodes = slices.SortedStableFunc(slices.Values(nodes), func(a, b *pb.Node) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(idle[a.Id].sinceMS, idle[b.Id].sinceMS))
	})
	for _, n := range nodes {
		if state.IsKeptAfterDeparture(st, n) && !isHeld(n) { // the drain makes the pool report the host
			surplus = append(surplus, n)
			continue
		}
		t, isIdle := idle[n.Id]
		expired := isIdle && (t.replaced || n.Drain.GetForPool() || state.PoolShapeMismatch(p.Spec, n) != "" || nowMS-t.sinceMS >= state.PoolIdleTimeoutMS(p.Spec))
		counts := countsTowardMinimum(st, n, nowMS)
		if isHeld(n) || kept <= maxHosts && (!expired || counts && usable <= minHosts) {
			continue
		}
		if surplus, kept = append(surplus, n), kept-1; counts {
			usable--
		}
	}
	return surplus
}

// selectContentHolder returns the leaving node that must stay in service to receive the data of the
// other leaving nodes, or nil. A holder is needed if no other node is in service, or if the copies to
// those nodes are overdue. The holder is drained when it is the only leaving node with data.
func selectContentHolder(content *state.ContentIndex, leaving []*pb.Node, found map[string]obstacles, hasTarget bool) *pb.Node {
	var holder *pb.Node
	senders, overdue := 0, false
	for _, n := range leaving {
		o := found[n.Id]
		isReceiving := n.Drain == nil && content.HasNeededContent(n.Id)
		if n.State != pb.NodeState_NODE_STATE_READY || o.needOperator() || !o.hasDataToMove() && !isReceiving {
			continue
		}
		senders++
		overdue = overdue || o.overdue
		// The choice must not change during the copies.
		if n.Departure == nil && (holder == nil || holder.Drain != nil && n.Drain == nil) {
			holder = n
		}
	}
	if senders < 2 || !overdue && hasTarget {
		return nil
	}
	return holder
}

// hasStayingNode reports whether a node that is not leaving can receive data. An unfit node may have a
// full disk.
func hasStayingNode(st *state.State, leaving map[string]obstacles) bool {
	for n := range st.Nodes() {
		_, leaves := leaving[n.Id]
		if !leaves && n.State != pb.NodeState_NODE_STATE_LOST && n.Unfit == "" && (n.Drain == nil || n.Drain.ForPool) {
			return true
		}
	}
	return false
}
