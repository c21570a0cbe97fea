package controller

import (
	"time"

	pb "llmos/proto/llmos/v1"

	"llmos/fsm/state"
	"llmos/server/liveness"
)

// aliveness is who is silent and whose tasks are lost, as package liveness judges it.
type aliveness struct {
	*liveness.Watch
	lane   lane
	scanAt time.Duration // when a look at all nodes is due
	rested time.Duration // before it there is none, whatever is due: each of thousands of nodes that come back would ask for one
	cutAt  time.Duration // when one at the nodes without a connection is; 0: not before the state changes
	since  time.Duration // when this leader began to wait for the nodes; a silent one has SilentAfter to find it before its replicas are replaced
	paused bool          // nobody was judged when last looked: an operator is still bringing the nodes back
}

// livenessCommandsMax bounds one proposal; the rest follows in the next.
const livenessCommandsMax = 1024

// For each thousand nodes: the pause between two looks at all of them, and how much longer a new leader waits for them to find it.
const (
	restPerThousand   = 50 * time.Millisecond
	returnPerThousand = 2 * time.Second
)

func newAliveness(cfg Config, st *state.State, now time.Duration) aliveness {
	nodes := 0
	for range st.Nodes() {
		nodes++
	}
	since := now + time.Duration(nodes/1000)*returnPerThousand
	return aliveness{Watch: liveness.New(liveness.Rules{SilentAfter: cfg.SilentAfter, LostAfter: cfg.DefaultLostAfter}, since), scanAt: now, since: since}
}

// due gives when all nodes are looked at next.
func (l *aliveness) due() time.Duration { return max(l.scanAt, l.rested) }

// missed says whether a node is away for longer than a leader that has just begun waits for it.
func (c *Controller) missed(node string) bool {
	return c.st.Node(node).GetState() != pb.NodeState_NODE_STATE_READY && c.now >= c.liveness.since+c.cfg.SilentAfter
}

// hear notes a sign of life on a session, which came so long ago.
func (c *Controller) hear(node string, ago time.Duration) {
	s := c.sessions[node]
	if s == nil {
		return
	}
	c.liveness.Hear(node, c.now-ago)
	if e := c.world.known[node]; e != nil && e.node.State != pb.NodeState_NODE_STATE_READY && s.phase == phaseLive {
		c.liveness.scanAt = min(c.liveness.scanAt, c.now)
	}
}

// watchLiveness looks at the nodes when something is due, and proposes what follows.
func (c *Controller) watchLiveness() {
	l := &c.liveness
	if paused := c.st.Cluster().GetPaused(); paused || l.paused {
		l.paused, l.scanAt, l.since = paused, c.now+c.cfg.SilentAfter, c.now
		l.Grant(c.now)
		return
	}
	if at := l.LapseAt(); at > 0 && c.now >= at && l.lane.ready(c, true) {
		if commands := l.Lapse(c.st, c.now); len(commands) > 0 {
			c.propose(&l.lane, commands)
		}
	}
	cut := l.cutAt > 0 && c.now >= l.cutAt
	if !cut && c.now < l.due() || !l.lane.ready(c, true) {
		return
	}
	if cut {
		var commands []*pb.Command
		if commands, l.cutAt = l.GiveUp(c.st, c.now); len(commands) > 0 {
			c.propose(&l.lane, commands)
			return
		}
	}
	if c.now < l.due() {
		return
	}
	next := c.now + c.cfg.SilentAfter
	var commands []*pb.Command
	for _, e := range c.world.order {
		if len(commands) >= livenessCommandsMax {
			next = c.now
			break
		}
		s := c.sessions[e.node.Id]
		found, due := l.Judge(c.st, e.node, s != nil && s.phase == phaseLive, c.now)
		commands = append(commands, found...)
		if due > c.now {
			next = min(next, due)
		}
	}
	l.scanAt, l.rested = next, c.now+time.Duration(len(c.world.order)/1000)*restPerThousand
	if len(commands) > 0 {
		c.propose(&l.lane, commands)
	}
}
