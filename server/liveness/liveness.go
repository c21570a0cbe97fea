// Package liveness decides when a node is unreachable and when its tasks are lost. It also
// implements the leader's side of gang leases.
//
// The package is pure. The caller records heartbeats and lease reports with the leader's monotonic
// time, and proposes the returned commands.
package liveness

import (
	"fmt"
	"time"

	pb "llmos/proto/llmos/v1"

	"llmos/fsm/access"
	"llmos/fsm/state"
)

// Timeouts holds the cluster's node liveness timeouts. Both are measured from the node's last
// message.
type Timeouts struct {
	UnreachableAfter time.Duration // until the node gets no new work
	LostAfter        time.Duration // until the node's tasks are lost, unless the job sets lost_after
}

// Monitor tracks node liveness for one leader term. It uses only the leader's own clock and the
// messages that this leader received, so a new leader restarts every node's timeouts.
type Monitor struct {
	timeouts       Timeouts
	graceStart     time.Duration
	lastHeard      map[string]time.Duration // by node ID; absent if not heard since graceStart
	disconnectedAt map[string]time.Duration // when each disconnected node lost its connection

	leaderSince     time.Duration // start of the term, not adjusted for pauses
	gangs           map[attemptKey]*gangLeases
	gangsAfterPrune int           // size of gangs after ended attempts were last pruned
	suspects        []*gangLeases // gangs that may have an unreachable rank
	leaseCheckAt    time.Duration
	lastBallot      uint64
}

// NewMonitor returns a Monitor whose timeouts start at now.
func NewMonitor(timeouts Timeouts, now time.Duration) *Monitor {
	return &Monitor{timeouts: timeouts, graceStart: now, leaderSince: now, lastHeard: map[string]time.Duration{}, disconnectedAt: map[string]time.Duration{}, gangs: map[attemptKey]*gangLeases{}}
}

// RecordHeartbeat records that a message from node arrived at the given time. A time earlier than
// the recorded time is ignored.
func (m *Monitor) RecordHeartbeat(node string, at time.Duration) {
	m.lastHeard[node] = max(m.lastHeard[node], m.graceStart, at)
}

// SetConnected records that a node has connected or disconnected.
func (m *Monitor) SetConnected(node string, connected bool, now time.Duration) {
	if delete(m.disconnectedAt, node); !connected {
		m.disconnectedAt[node] = now
	}
}

// RemoveNode deletes the records of a node that has left the cluster.
func (m *Monitor) RemoveNode(node string) {
	delete(m.lastHeard, node)
	delete(m.disconnectedAt, node)
}

// DiscountLeaderPause advances every node's last-heard time by gap, so a paused leader does not
// mark all nodes lost.
func (m *Monitor) DiscountLeaderPause(gap time.Duration) {
	m.graceStart += gap
	for _, times := range []map[string]time.Duration{m.lastHeard, m.disconnectedAt} {
		for id := range times { // unordered: entries are independent
			times[id] += gap
		}
	}
}

// ResetTimeouts restarts the timeouts of all nodes.
func (m *Monitor) ResetTimeouts(now time.Duration) {
	m.graceStart = now
	clear(m.lastHeard)
}

// EvaluateNode returns the commands that update a node's state and mark its tasks as lost, based on
// the time since the node was last heard. due is the time of the next evaluation if no message
// arrives, or 0 if none is needed. connected is true if the node has a session and has been sent
// its assigned tasks.
func (m *Monitor) EvaluateNode(st *state.State, n *pb.Node, connected bool, now time.Duration) (commands []*pb.Command, due time.Duration) {
	sinceHeard := m.timeSinceHeard(n.Id, now)
	heardAt := now - sinceHeard
	if sinceHeard < m.timeouts.UnreachableAfter {
		// The session of a revoked node can outlive the revocation for a moment.
		if n.State != pb.NodeState_NODE_STATE_READY && connected && access.CheckNodeRevoked(st.AccessPolicy(), n.Id, nil) == nil {
			commands = append(commands, setNodeStateCommand(n.Id, pb.NodeState_NODE_STATE_READY, "the node is reachable again"))
		}
		return commands, heardAt + m.timeouts.UnreachableAfter
	}
	if n.State == pb.NodeState_NODE_STATE_READY {
		return append(commands, setNodeStateCommand(n.Id, pb.NodeState_NODE_STATE_SILENT,
			fmt.Sprintf("no heartbeat received for %s", m.timeouts.UnreachableAfter))), 0
	}
	lost := &pb.LoseTasks{NodeId: n.Id, Reason: fmt.Sprintf("node %s has been unreachable for %s", n.Name, sinceHeard.Truncate(time.Second))}
	for t := range st.NodeTasks(n.Id) {
		if !state.IsTaskLive(t.State) {
			continue
		}
		at := m.taskLostDeadline(st, t, heardAt, now)
		switch {
		case at <= now:
			lost.TaskIds = append(lost.TaskIds, t.Id)
		case due == 0 || at < due:
			due = at
		}
	}
	if len(lost.TaskIds) == 0 {
		return nil, due
	}
	commands = append(commands, loseTasksCommand(lost))
	if n.State != pb.NodeState_NODE_STATE_LOST {
		commands = append(commands, setNodeStateCommand(n.Id, pb.NodeState_NODE_STATE_LOST, lost.Reason))
	}
	return commands, due
}

// timeSinceHeard returns the time since the last message from node.
func (m *Monitor) timeSinceHeard(node string, now time.Duration) time.Duration {
	if at, ok := m.lastHeard[node]; ok {
		return now - at
	}
	return now - m.graceStart
}

// lostTimeout returns how long to wait for a job's tasks on an unreachable node. The result is at
// least UnreachableAfter.
func (m *Monitor) lostTimeout(j *pb.Job) time.Duration {
	after := m.timeouts.LostAfter
	if ms := j.GetSpec().GetLostAfterMs(); ms > 0 {
		after = time.Duration(ms) * time.Millisecond
	}
	return max(after, m.timeouts.UnreachableAfter)
}

func loseTasksCommand(l *pb.LoseTasks) *pb.Command {
	return &pb.Command{Op: &pb.Command_LoseTasks{LoseTasks: l}}
}

func setNodeStateCommand(id string, s pb.NodeState, reason string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: id, State: s, Reason: reason}}}
}
