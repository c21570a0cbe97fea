package controller

import (
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// logReplicationLoop ensures that running tasks have enough log replicas, the nodes that replicate
// their logs. It also distributes the log retention rules to agents. The state machine chooses the
// replicas; this loop only detects that a replica has failed or that more nodes became available.
type logReplicationLoop struct {
	proposalSlot
	nextCheckAt time.Duration // time of the next check; 0 if no job is running
	rulesState  *state.State  // state from which rules was computed
	rules       *pb.LogRules

	changedNodes []string // IDs of the nodes whose records have changed since sendChangedFileRules
}

const (
	logReplicaCheckInterval = 10 * time.Second
	// A replica that is unreachable for less time may be restarting.
	logReplicaTimeout   = 30 * time.Second
	logReplicaCount     = 2           // must match logReplicaCount in package fsm
	maxKeepLogsCommands = 64          // attempts per proposal
	firstLogCheckDelay  = time.Second // delay from the first running job to the first check
)

// run proposes a KeepLogs command for each attempt that has too few log replicas.
func (l *logReplicationLoop) run(c *Controller) {
	if len(c.view.running) == 0 {
		l.nextCheckAt = 0
		return
	}
	if l.nextCheckAt == 0 {
		l.nextCheckAt = c.now + firstLogCheckDelay
	}
	if c.now < l.nextCheckAt || !l.canPropose(c, true) {
		return
	}
	l.nextCheckAt = c.now + logReplicaCheckInterval
	eligible := map[string]bool{} // IDs of the nodes that count as working log replicas
	ready := 0
	var limited []*pb.Node // the ready nodes that are limited to queues
	for _, e := range c.view.sortedNodes {
		switch since := time.Duration(c.wallClockMS()-e.node.StateSinceMs) * time.Millisecond; {
		case e.node.State == pb.NodeState_NODE_STATE_READY:
			eligible[e.id], ready = true, ready+1
			if len(e.node.Queues) > 0 {
				limited = append(limited, e.node)
			}
		case since < logReplicaTimeout:
			eligible[e.id] = true
		}
	}
	var commands []*pb.Command
	for _, e := range c.view.running {
		if len(commands) == maxKeepLogsCommands {
			l.nextCheckAt = c.now
			break
		}
		candidates := ready - 1 - state.CountNodesExcluding(limited, state.JobQueue(e.job.Spec))
		if c.needsLogReplicas(e.job, eligible, min(logReplicaCount, candidates)) {
			commands = append(commands, &pb.Command{Op: &pb.Command_KeepLogs{KeepLogs: &pb.KeepLogs{JobId: e.job.Id, Epoch: e.job.Epoch}}})
		}
	}
	if len(commands) > 0 {
		c.propose(l, commands)
	}
}

func (l *logReplicationLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, l.nextCheckAt)
}

// proposalDone does nothing, because the next periodic check repeats a failed change.
func (l *logReplicationLoop) proposalDone(*Controller, ProposalDone, bool) {}

// needsLogReplicas reports whether any live task of a job has fewer than wanted eligible log
// replicas.
func (c *Controller) needsLogReplicas(j *pb.Job, eligible map[string]bool, wanted int) bool {
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		host := c.view.nodeByID[t.NodeId]
		if state.IsTaskTerminal(t.State) || host == nil || host.node.State != pb.NodeState_NODE_STATE_READY || host.node.LogStore {
			continue
		}
		n := 0
		for _, id := range t.LogKeepers {
			if eligible[id] {
				n++
			}
		}
		if n < wanted {
			return true
		}
	}
	return false
}

// broadcastLogRules sends the per-queue log retention rules to all agents if the rules have
// changed or users have deleted jobs.
func (c *Controller) broadcastLogRules() {
	k := &c.logs
	var deleted []*pb.DeletedJob
	if k.rulesState != nil {
		deleted = c.st.JobsDeletedSince(k.rulesState)
		if len(deleted) == 0 && k.rulesState.SamePolicy(c.st) {
			k.rulesState = c.st
			return
		}
	}
	old := k.rules
	k.rulesState, k.rules = c.st, &pb.LogRules{Queues: map[string]*pb.LogBounds{}}
	k.rules.ResultRetentionMs = c.st.SchedulerConfig().GetCheckpointRetentionMs()
	for q := range c.st.Queues() {
		if q.Logs != nil {
			k.rules.Queues[q.Name] = q.Logs
		}
	}
	if old == nil || proto.Equal(old, k.rules) && len(deleted) == 0 {
		return
	}
	for _, e := range c.view.sortedNodes {
		if s := c.sessions[e.id]; s != nil && s.phase == phaseLive {
			c.sendLogRules(s, deleted)
		}
	}
}

// nodeFileRules holds the fields of pb.LogRules that differ between nodes.
type nodeFileRules struct {
	awaitsRelease      bool
	recordedDeletionMS int64
	mergedIndex        uint64 // of the last element of Node.merged_tasks
}

func fileRulesOf(n *pb.Node) nodeFileRules {
	data := n.GetLocalData()
	rules := nodeFileRules{awaitsRelease: n.GetDrain().GetForPool() && data.GetUnstoredTasks() > 0}
	if deleted := data.GetDeletedFiles(); len(deleted) > 0 {
		rules.recordedDeletionMS = deleted[len(deleted)-1].DeletedMs
	}
	if merged := n.GetMergedTasks(); len(merged) > 0 {
		rules.mergedIndex = merged[len(merged)-1].Index
	}
	return rules
}

// sendChangedFileRules sends the rules to each node whose own rules have changed.
func (c *Controller) sendChangedFileRules() {
	for _, id := range c.logs.changedNodes {
		if s := c.sessions[id]; s != nil && s.phase == phaseLive && s.fileRules != fileRulesOf(c.st.Node(id)) {
			c.sendLogRules(s, nil)
		}
	}
	c.logs.changedNodes = nil
}

func (c *Controller) sendLogRules(s *session, deleted []*pb.DeletedJob) {
	desired := &pb.Desired{Index: c.st.Index(), LogRules: c.takeLogRules(s, deleted)}
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: desired}})
}

// takeLogRules returns a node's current rules with a list of deleted jobs, and records them as sent.
func (c *Controller) takeLogRules(s *session, deleted []*pb.DeletedJob) *pb.LogRules {
	common := c.logs.rules
	if common == nil {
		return nil
	}
	node := c.st.Node(s.node)
	s.fileRules = fileRulesOf(node)
	return &pb.LogRules{Queues: common.Queues, DeletedJobs: deleted, ResultRetentionMs: common.ResultRetentionMs,
		AwaitsRelease: s.fileRules.awaitsRelease, RecordedDeletionMs: s.fileRules.recordedDeletionMS, MergedTasks: node.GetMergedTasks()}
}

// logReplicaAddrs returns the IDs and addresses of the nodes that replicate a task's log.
func (c *Controller) logReplicaAddrs(t *pb.Task) (out []*pb.CheckpointSource) {
	for _, id := range t.LogKeepers {
		if n := c.st.Node(id); n != nil {
			out = append(out, &pb.CheckpointSource{NodeId: id, Addr: n.Addr})
		}
	}
	return out
}
