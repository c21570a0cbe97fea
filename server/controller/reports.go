package controller

import (
	"math"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/replication"
)

// reportQueue commits agent reports to the Raft log. It uses a single queue and one proposal at a
// time, so the reports of a node are committed in arrival order. Reports that arrive during a
// proposal are batched into the next proposal.
type reportQueue struct {
	proposalSlot
	queue            []*queuedReport
	inflight         []*queuedReport
	inflightCommands int           // number of commands in the in-flight proposal
	dueAt            time.Duration // earliest time by which a queued report must be proposed
}

// queuedReport is one agent message to commit, or the controller's own report of a node's missing
// tasks, rejected save or resolved image.
type queuedReport struct {
	node        string
	session     uint64
	seq         uint64 // sequence number; set only for reportTaskUpdates
	kind        reportKind
	register    *pb.Node         // node record; set for reportHello and reportInventory
	reports     []*pb.TaskReport // may be empty
	checkpoints []*pb.CheckpointReport
	unproven    []*pb.Checkpoint // reported content that is rejected without a command

	listedOrphans []*pb.Stray // the orphans in register that the agent itself has listed
}

type reportKind int

const (
	reportHello reportKind = iota
	reportInventory
	reportTaskUpdates
	reportMissing
	reportRejectedSave
	reportImage
)

// Limits on a report proposal and on queued reports. Reports beyond the queue limits are not
// acknowledged, so the agent sends them again in its next session.
const (
	maxReportsPerProposal = 512  // task and checkpoint reports; bounds the time to apply one log entry
	maxEntriesPerProposal = 512  // agent messages
	maxUnackedPerSession  = 4096 // unacknowledged report batches
	maxQueuedReports      = 1 << 20
)

// The state machine hashes a list of all ranks for each log entry that has a shard or an ended task of a gang.
// Those reports of a large gang therefore wait for each other, for a time that grows with the gang: 102 ms at 4,096 ranks.
const (
	minCoalescedRanks = 256
	coalescingPerRank = 25 * time.Microsecond
)

// add queues a report that must not wait.
func (l *reportQueue) add(e *queuedReport) { l.addDueAt(e, 0) }

func (l *reportQueue) addDueAt(e *queuedReport, at time.Duration) {
	if len(l.queue) == 0 || at < l.dueAt {
		l.dueAt = at
	}
	l.queue = append(l.queue, e)
}

// isDue reports whether the queued reports must be proposed now.
func (l *reportQueue) isDue(now time.Duration) bool {
	return len(l.queue) > 0 && (now >= l.dueAt || len(l.queue) >= maxEntriesPerProposal)
}

// enqueueAgentReport queues an agent's message. The message waits for others only if it reports nothing but
// the checkpoints and the stopped tasks of large gangs. The failure that ends an attempt never waits.
func (c *Controller) enqueueAgentReport(e *queuedReport) {
	smallest := int32(math.MaxInt32)
	for _, r := range e.checkpoints {
		ranks := c.st.Attempt(r.Checkpoint.GetJobId(), r.Checkpoint.GetEpoch()).GetWorldSize()
		if r.Checkpoint.GetArtifact() != "" {
			ranks = 0
		}
		smallest = min(smallest, ranks)
	}
	for _, r := range e.reports {
		var ranks int32
		if r.State == pb.TaskState_TASK_STATE_STOPPED {
			ranks = c.endingGangSize(r.TaskId)
		}
		smallest = min(smallest, ranks)
	}
	if smallest < minCoalescedRanks || smallest == math.MaxInt32 {
		c.reports.add(e)
		return
	}
	c.reports.addDueAt(e, c.now+time.Duration(smallest)*coalescingPerRank)
}

// endingGangSize returns the number of ranks in a task's attempt, or 0 unless the attempt is ending.
func (c *Controller) endingGangSize(taskID string) int32 {
	task := c.st.Task(taskID)
	attempt := c.st.Attempt(task.GetJobId(), task.GetEpoch())
	if attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_ENDING {
		return 0
	}
	return attempt.WorldSize
}

func (c *Controller) handleReports(ev ReportsReceived) {
	s := c.currentSession(ev.NodeID, ev.Session)
	switch {
	case s == nil:
		return
	case ev.Seq <= s.ackedSeq:
		c.ackReports(s)
		return
	case ev.Seq <= s.queuedSeq, ev.Seq-s.ackedSeq > maxUnackedPerSession, len(c.reports.queue) >= maxQueuedReports:
		return
	}
	for _, r := range ev.Reports {
		c.recordTaskReady(s, r)
	}
	e := &queuedReport{node: ev.NodeID, session: ev.Session, seq: ev.Seq, kind: reportTaskUpdates, reports: withoutReadyReports(ev.Reports)}
	reports := slices.DeleteFunc(slices.Clone(ev.Checkpoints), func(r *pb.CheckpointReport) bool { return r.GetCheckpoint() == nil })
	e.checkpoints, e.unproven = c.prover.CheckProofs(c.st, ev.NodeID, reports)
	// Nothing to commit, and no earlier batch is unacknowledged.
	if len(ev.Reports) > 0 && e.size() == 0 && s.ackedSeq == s.queuedSeq {
		s.ackedSeq, s.queuedSeq = ev.Seq, ev.Seq
		c.ackReports(s)
		return
	}
	s.queuedSeq = ev.Seq
	c.enqueueAgentReport(e)
}

func (c *Controller) ackReports(s *session) {
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Acknowledge{Acknowledge: &pb.Acknowledge{Seq: s.ackedSeq, Unknown: s.unknownContent}}})
	s.unknownContent = nil
}

// run batches the queued reports into one proposal.
func (l *reportQueue) run(c *Controller) {
	if !l.isDue(c.now) || !l.canPropose(c, false) {
		return
	}
	n, reports := 0, 0
	for n < len(l.queue) && n < maxEntriesPerProposal && (n == 0 || reports+l.queue[n].size() <= maxReportsPerProposal) {
		reports += l.queue[n].size()
		n++
	}
	l.inflight = append([]*queuedReport(nil), l.queue[:n]...)
	l.queue = append([]*queuedReport(nil), l.queue[n:]...)
	var commands []*pb.Command
	for _, e := range l.inflight {
		commands = append(commands, e.toCommands()...)
	}
	l.inflightCommands = len(commands)
	c.propose(l, commands)
}

func (l *reportQueue) nextWakeup(c *Controller) time.Duration {
	if len(l.queue) == 0 {
		return 0
	}
	return earliestAfter(c.now, l.dueAt)
}

// size returns the number of task and checkpoint reports in q.
func (q *queuedReport) size() int { return len(q.reports) + len(q.checkpoints) + len(q.unproven) }

// toCommands converts q to commands: one for the node registration, one for all task reports and
// one per checkpoint report. The result always has at least one command.
func (q *queuedReport) toCommands() []*pb.Command {
	var commands []*pb.Command
	if q.register != nil {
		commands = append(commands, &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: q.register}}})
	}
	if len(q.reports) > 0 || q.register == nil && len(q.checkpoints) == 0 {
		commands = append(commands, &pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: q.node, Reports: q.reports}}})
	}
	for _, r := range q.checkpoints {
		commands = append(commands, replication.ReportCommand(q.node, r))
	}
	return commands
}

// proposalDone updates and acknowledges the sessions whose reports were committed. If the
// proposal failed, the reports return to the head of the queue. The retry is safe because the state
// machine ignores duplicate reports.
func (l *reportQueue) proposalDone(c *Controller, ev ProposalDone, applied bool) {
	inflight := l.inflight
	l.inflight = nil
	if !applied || len(ev.Results) != l.inflightCommands {
		l.queue = append(inflight, l.queue...)
		l.dueAt = 0
		return
	}
	results := ev.Results
	var acked []*session // sessions to acknowledge, in report arrival order
	rejectedJobs := map[string]bool{}
	for _, e := range inflight {
		n := len(e.toCommands())
		own := results[:n]
		results = results[n:]
		for i, r := range e.checkpoints {
			fault := own[n-len(e.checkpoints)+i].GetFault()
			if fault != nil && isOwnSave(c.st, e.node, r) && !rejectedJobs[r.Checkpoint.JobId] {
				rejectedJobs[r.Checkpoint.JobId] = true // a job keeps only its latest rejection
				l.add(rejectedSaveReport(e.node, r.Checkpoint, fault))
			}
		}
		if e.kind == reportImage {
			c.gangsToCheck[c.st.Task(e.reports[0].TaskId).GetJobId()] = true
		}
		c.wakeOutputMergers(e.reports, l.appliedIndex)
		s := c.sessions[e.node]
		if s == nil {
			continue
		}
		c.markSessionDirty(s)
		s.minStateIndex = max(s.minStateIndex, l.appliedIndex)
		for _, t := range e.reports {
			s.recordTaskEnd(t)
		}
		if s.hasEndedUnlistedOrphan() {
			c.queueRegistration(s, reportInventory, nil)
		}
		if s.id != e.session {
			continue
		}
		if own[0].GetFault() == nil {
			s.recordListedOrphans(e.listedOrphans)
		}
		switch e.kind {
		case reportHello:
			if fault := own[0].GetFault(); fault != nil {
				c.effects = append(c.effects, CloseSession{NodeID: s.node, Session: s.id, Fault: fault})
				c.dropSession(s)
				continue
			}
			s.phase = phaseAdopting
		case reportMissing:
			s.phase = phaseStarting
		case reportTaskUpdates:
			s.ackedSeq = max(s.ackedSeq, e.seq)
			if len(e.checkpoints)+len(e.unproven) > 0 {
				c.handleCommittedContent(s, e, own[n-len(e.checkpoints):])
			}
			if !slices.Contains(acked, s) {
				acked = append(acked, s)
			}
		}
	}
	for _, s := range acked {
		c.ackReports(s)
	}
}

// isOwnSave reports whether r announces a checkpoint that a task of the node has saved. The checkpoint of an
// earlier attempt counts only if it is ahead of the job, because a node also reports pruned checkpoints.
func isOwnSave(st *state.State, node string, r *pb.CheckpointReport) bool {
	k := r.Checkpoint
	if r.Lost || k.GetArtifact() != "" || len(k.GetManifestSha256()) == 0 {
		return false
	}
	if st.Task(state.TaskID(k.JobId, k.Epoch, k.Rank)).GetNodeId() != node {
		return false
	}
	job := st.Job(k.JobId)
	return k.Epoch == job.GetEpoch() || k.Step > job.GetSavedStep()
}

// rejectedSaveReport returns the report that records the rejection of a save as a job event. The rejected
// command cannot add the event, because it changes nothing.
func rejectedSaveReport(node string, k *pb.Checkpoint, fault *pb.Fault) *queuedReport {
	rejected := &pb.Checkpoint{JobId: k.JobId, Epoch: k.Epoch, Rank: k.Rank, Step: k.Step, Name: k.Name, Fault: fault.Message}
	return &queuedReport{node: node, kind: reportRejectedSave, checkpoints: []*pb.CheckpointReport{{Checkpoint: rejected}}}
}

// recordTaskEnd marks a task as ended in the session if the committed report t has a terminal
// state.
func (s *session) recordTaskEnd(t *pb.TaskReport) {
	if !state.IsTaskTerminal(t.State) {
		return
	}
	k := s.tasks[t.TaskId]
	if k == nil {
		k = &agentTask{}
		s.tasks[t.TaskId] = k
	}
	k.ended = true
}
