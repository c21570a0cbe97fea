//go:build !race

package simulation

import (
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// logModel models the task logs of a node. A log never expires.
type logModel struct {
	copies map[string]*logCopy // by task ID

	finished     *pb.LogHandover // the latest order that left no log behind
	drainSinceMS int64
	remaining    int32
	hasInherited bool
}

type logCopy struct {
	origin    string // ID of the task's node
	shippedTo string // on the task's node: the ID of the node that has a replica, or ""
}

// restart forgets what only the agent's process has.
func (l *logModel) restart() {
	l.finished = nil
	l.drainSinceMS = 0
	l.remaining = 0
}

func (n *node) localData() *pb.LocalData {
	if !n.c.countsLogs {
		return nil
	}
	return &pb.LocalData{DrainSinceMs: n.logs.drainSinceMS, Logs: n.logs.remaining, InheritedLogs: n.logs.hasInherited}
}

func (n *node) writeLog(taskID string) {
	if n.c.countsLogs {
		n.logs.copies[taskID] = &logCopy{origin: n.id}
	}
}

// shipLog sometimes replicates the log of an ended task to another node.
func (n *node) shipLog(taskID string) {
	log := n.logs.copies[taskID]
	peer := Pick(n.c.World, n.c.nodes...)
	if log != nil && peer != n && n.isReachable() && peer.isReachable() {
		peer.logs.copies[taskID] = &logCopy{origin: n.id}
		log.shippedTo = peer.id
	}
}

// handOverLogs follows the leader's order once the node has no tasks, as the agent does.
func (n *node) handOverLogs() {
	l := &n.logs
	order := n.agent.LogHandover
	if order.GetDrainSinceMs() == 0 || order == l.finished || len(n.tasks) > 0 || !n.c.HappensAboutEvery(2*time.Second) {
		return
	}
	remaining := int32(0)
	for _, id := range slices.Sorted(maps.Keys(l.copies)) {
		log := l.copies[id]
		isCovered := slices.Contains(order.InService, log.origin) || slices.Contains(order.InService, log.shippedTo)
		if !isCovered && !n.sendLog(id, order.Heirs) {
			remaining++
		}
	}
	if remaining == 0 {
		n.c.Logf("handed-over %s", n.id)
		l.finished = order
	}
	if l.drainSinceMS != order.DrainSinceMs || l.remaining != remaining {
		l.drainSinceMS = order.DrainSinceMs
		l.remaining = remaining
		n.agent.ReportInventory()
	}
}

// sendLog reports whether an heir has accepted a log. An heir accepts only the senders in its own order.
func (n *node) sendLog(taskID string, heirs []*pb.LogPeer) bool {
	isSender := func(p *pb.LogPeer) bool { return p.NodeId == n.id }
	for _, peer := range heirs {
		heir := n.c.nodeByID(peer.NodeId)
		if !n.isReachable() || !heir.isReachable() || !slices.ContainsFunc(heir.agent.LogHandover.GetSenders(), isSender) {
			continue
		}
		if heir.logs.copies[taskID] == nil {
			heir.logs.copies[taskID] = &logCopy{origin: n.logs.copies[taskID].origin}
		}
		if !heir.logs.hasInherited {
			heir.logs.hasInherited = true
			heir.agent.ReportInventory()
		}
		return true
	}
	return false
}
