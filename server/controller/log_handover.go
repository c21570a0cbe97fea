package controller

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const (
	logHandoverInterval = 250 * time.Millisecond
	maxLogHeirs         = 3  // a sender tries the next heir after a failure
	maxLimitedLogHeirs  = 64 // each of these heirs accepts only some queues
)

// logHandoverLoop tells drained nodes where to send the logs that no node in service has. It does the
// same for other nodes with logs that never had a copy. The receivers are called heirs. The same few
// heirs are chosen again, because a server asks every heir for a log that it cannot find.
type logHandoverLoop struct {
	isNeeded   bool // a handover may be in progress
	hasSenders bool // some node has logs to hand over, with or without an heir
	notBefore  time.Duration
}

// noteNode schedules a check after the record of n has changed. n may be nil.
func (l *logHandoverLoop) noteNode(n *pb.Node) {
	l.isNeeded = l.isNeeded || l.hasSenders || hasLogsToHandOver(n)
}

func hasLogsToHandOver(n *pb.Node) bool {
	if n.GetState() != pb.NodeState_NODE_STATE_READY {
		return false
	}
	if n.Drain == nil {
		return n.LocalData.GetUnreplicatedLogs()
	}
	return state.HasUncheckedLogs(n) || n.LocalData.GetLogs() > 0
}

func (l *logHandoverLoop) nextWakeup(c *Controller) time.Duration {
	if !l.isNeeded {
		return 0
	}
	return earliestAfter(c.now, l.notBefore)
}

func (l *logHandoverLoop) run(c *Controller) {
	if !l.isNeeded || c.now < l.notBefore {
		return
	}
	l.notBefore = c.now + logHandoverInterval
	nodes := slices.Collect(c.st.Nodes())
	l.hasSenders = slices.ContainsFunc(nodes, hasLogsToHandOver)
	handovers := planLogHandovers(c.st, nodes)
	// Sessions open and tasks end without a change of a node's record.
	l.isNeeded = len(handovers) > 0 || slices.ContainsFunc(nodes, func(n *pb.Node) bool { return n.Drain != nil && hasLogsToHandOver(n) })
	for _, n := range nodes {
		s := c.sessions[n.Id]
		if s == nil || s.phase != phaseLive || isSameHandover(s.logHandover, handovers[n.Id]) {
			continue
		}
		s.logHandover = handovers[n.Id]
		message := cmp.Or(s.logHandover, &pb.LogHandover{})
		c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_LogHandover{LogHandover: message}})
	}
}

// planLogHandovers returns the instructions for the senders and the heirs, by node ID.
func planLogHandovers(st *state.State, nodes []*pb.Node) map[string]*pb.LogHandover {
	var senders []*pb.Node
	var inService []string
	for _, n := range nodes {
		if state.IsNodeInService(n) {
			inService = append(inService, n.Id)
		}
		if hasLogsToHandOver(n) && (n.Drain == nil || st.LiveTaskCount(n.Id) == 0) {
			senders = append(senders, n)
		}
	}
	if len(senders) == 0 {
		return nil
	}
	handovers := map[string]*pb.LogHandover{}
	heirs := toLogPeers(chooseLogHeirs(nodes))
	for _, n := range senders {
		others := slices.DeleteFunc(slices.Clone(heirs), func(heir *pb.LogPeer) bool { return heir.NodeId == n.Id })
		if n.Drain != nil {
			handovers[n.Id] = &pb.LogHandover{DrainSinceMs: n.Drain.SinceMs, InService: inService, Heirs: others}
		} else if len(others) > 0 {
			handovers[n.Id] = &pb.LogHandover{Heirs: others}
		}
	}
	if len(handovers) == 0 {
		return nil
	}
	for _, heir := range heirs {
		if handovers[heir.NodeId] == nil {
			handovers[heir.NodeId] = &pb.LogHandover{}
		}
		handovers[heir.NodeId].Senders = toLogPeers(senders)
	}
	return handovers
}

// chooseLogHeirs returns the heirs in order of preference. Nodes that are limited to queues are
// chosen only if there is no other node.
func chooseLogHeirs(nodes []*pb.Node) []*pb.Node {
	var open, limited []*pb.Node
	for _, n := range nodes {
		switch {
		case !state.IsNodeInService(n) || n.LocalData == nil:
		case len(n.Queues) == 0:
			open = append(open, n)
		default:
			limited = append(limited, n)
		}
	}
	heirs, limit := open, maxLogHeirs
	if len(open) == 0 {
		heirs, limit = limited, maxLimitedLogHeirs
	}
	slices.SortStableFunc(heirs, func(a, b *pb.Node) int { return cmp.Compare(logHeirCost(a), logHeirCost(b)) })
	return heirs[:min(len(heirs), limit)]
}

// logHeirCost prefers permanent nodes, then nodes that accept connections, and then earlier heirs.
func logHeirCost(n *pb.Node) (cost int) {
	if n.PoolHost != "" {
		cost += 4
	}
	if n.Unreached != "" {
		cost += 2
	}
	if !n.LocalData.InheritedLogs {
		cost++
	}
	return cost
}

func toLogPeers(nodes []*pb.Node) []*pb.LogPeer {
	peers := make([]*pb.LogPeer, len(nodes))
	for i, n := range nodes {
		peers[i] = &pb.LogPeer{NodeId: n.Id, Addr: n.Addr, Queues: n.Queues}
	}
	return peers
}

// isSameHandover ignores the nodes in service, so that a change elsewhere in the cluster does not
// restart a handover. A node that is drained later checks its own logs.
func isSameHandover(a, b *pb.LogHandover) bool {
	isSamePeer := func(x, y *pb.LogPeer) bool { return proto.Equal(x, y) }
	return a.GetDrainSinceMs() == b.GetDrainSinceMs() &&
		slices.EqualFunc(a.GetHeirs(), b.GetHeirs(), isSamePeer) &&
		slices.EqualFunc(a.GetSenders(), b.GetSenders(), isSamePeer)
}
