package controller

import (
	"time"

	pb "llmos/proto/llmos/v1"

	"llmos/fsm/state"
	"llmos/server/liveness"
)

// livenessLoop runs a liveness.Monitor and proposes its decisions about unreachable nodes and lost
// tasks.
type livenessLoop struct {
	*liveness.Monitor
	proposalSlot
	scanAt time.Duration // time at which the next scan of all nodes is due
	// scanNotBefore rate-limits full scans. Otherwise each of thousands of reconnecting nodes would
	// trigger a scan.
	scanNotBefore time.Duration
	// Next check of disconnected nodes; 0 means wait for a state change.
	disconnectCheckAt time.Duration
	// graceStart is the time at which this leader started to wait for nodes. An unreachable node
	// has UnreachableAfter from then to reconnect before its replicas are replaced.
	graceStart time.Duration
	paused     bool // the cluster was paused after a restore at the last check
}

// maxLivenessCommands is the maximum number of commands per liveness proposal. Remaining nodes are
// handled by the next proposal.
const maxLivenessCommands = 1024

// Delays that scale with cluster size, per 1,000 nodes: the minimum time between full scans, and
// the extra time that a new leader allows for agents to reconnect.
const (
	scanDelayPerThousandNodes      = 50 * time.Millisecond
	reconnectGracePerThousandNodes = 2 * time.Second
)

func newLivenessLoop(cfg Config, st *state.State, now time.Duration) livenessLoop {
	nodes := 0
	for range st.Nodes() {
		nodes++
	}
	since := now + time.Duration(nodes/1000)*reconnectGracePerThousandNodes
	return livenessLoop{Monitor: liveness.NewMonitor(liveness.Timeouts{UnreachableAfter: cfg.UnreachableAfter, LostAfter: cfg.DefaultLostAfter}, since), scanAt: now, graceStart: since}
}

// nextScanTime returns the time of the next scan of all nodes.
func (l *livenessLoop) nextScanTime() time.Duration { return max(l.scanAt, l.scanNotBefore) }

// isNodeOverdue reports whether a node is not ready and the new leader's reconnect grace period has
// expired.
func (c *Controller) isNodeOverdue(node string) bool {
	return c.st.Node(node).GetState() != pb.NodeState_NODE_STATE_READY && c.now >= c.liveness.graceStart+c.cfg.UnreachableAfter
}

// recordHeartbeat records that a node's session received a message at the current time minus ago.
func (c *Controller) recordHeartbeat(node string, ago time.Duration) {
	s := c.sessions[node]
	if s == nil {
		return
	}
	c.liveness.RecordHeartbeat(node, c.now-ago)
	if e := c.view.nodeByID[node]; e != nil && e.node.State != pb.NodeState_NODE_STATE_READY && s.phase == phaseLive {
		c.liveness.scanAt = min(c.liveness.scanAt, c.now)
	}
}

// run runs the lease checks and node scans that are due, and proposes the resulting
// commands.
func (l *livenessLoop) run(c *Controller) {
	if paused := c.st.Cluster().GetPaused(); paused || l.paused {
		l.paused, l.scanAt, l.graceStart = paused, c.now+c.cfg.UnreachableAfter, c.now
		l.ResetTimeouts(c.now)
		return
	}
	if at := l.NextLeaseCheck(); at > 0 && c.now >= at && l.canPropose(c, true) {
		if commands := l.ExpireLeases(c.st, c.now); len(commands) > 0 {
			c.propose(l, commands)
		}
	}
	cut := l.disconnectCheckAt > 0 && c.now >= l.disconnectCheckAt
	if !cut && c.now < l.nextScanTime() || !l.canPropose(c, true) {
		return
	}
	if cut {
		var commands []*pb.Command
		if commands, l.disconnectCheckAt = l.AbandonDisconnectedTasks(c.st, c.now); len(commands) > 0 {
			c.propose(l, commands)
			return
		}
	}
	if c.now < l.nextScanTime() {
		return
	}
	next := c.now + c.cfg.UnreachableAfter
	var commands []*pb.Command
	for _, e := range c.view.sortedNodes {
		if len(commands) >= maxLivenessCommands {
			next = c.now
			break
		}
		s := c.sessions[e.node.Id]
		found, due := l.EvaluateNode(c.st, e.node, s != nil && s.phase == phaseLive, c.now)
		commands = append(commands, found...)
		if due > c.now {
			next = min(next, due)
		}
	}
	l.scanAt, l.scanNotBefore = next, c.now+time.Duration(len(c.view.sortedNodes)/1000)*scanDelayPerThousandNodes
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

func (l *livenessLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, l.nextScanTime(), l.disconnectCheckAt, l.NextLeaseCheck())
}

func (l *livenessLoop) proposalDone(c *Controller, _ ProposalDone, _ bool) {
	l.scanAt = c.now
}
