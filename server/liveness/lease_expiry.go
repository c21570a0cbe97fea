package liveness

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	"llmos/proto/ganglease"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

const (
	leaseCheckInterval     = time.Second / 2                   // between checks of a gang with an unreachable rank
	maxFenceBatchDelay     = 3 * ganglease.RequestInterval / 2 // wait for other ranks that failed together, because witnesses end with the attempt
	witnessReportTTL       = 3 * ganglease.ReportInterval      // how long a witness's report stays valid
	unreachableGangTimeout = 5 * time.Minute                   // replaces a shorter default lost_after if a rank's witnesses are unreachable too

	maxEventsPerAttempt = 8 // keeps lease events from displacing the job's other events
)

// scheduleLeaseCheck schedules periodic checks of a gang, from time at until the gang has no
// unreachable ranks.
func (m *Monitor) scheduleLeaseCheck(g *gangLeases, at time.Duration) {
	if !slices.Contains(m.suspects, g) {
		m.suspects = append(m.suspects, g)
	}
	m.leaseCheckAt = max(1, min(at, cmp.Or(m.leaseCheckAt, at)))
}

// NextLeaseCheck returns when ExpireLeases is next due, or 0 if no check is scheduled.
func (m *Monitor) NextLeaseCheck() time.Duration { return m.leaseCheckAt }

// ExpireLeases returns commands that mark ranks with expired leases as lost. For jobs that do not
// enforce leases, the commands only record events.
func (m *Monitor) ExpireLeases(st *state.State, now time.Duration) (commands []*pb.Command) {
	m.suspects = slices.DeleteFunc(m.suspects, func(g *gangLeases) bool {
		if hasAttemptEnded(st, g.attemptKey) {
			return true
		}
		var unreachable []*rankLease
		for _, r := range g.sortedRanks {
			t := st.Task(r.task)
			if r.endedAt == 0 && exitedWithoutRelease(t) {
				r.endedAt = now
			}
			if state.IsTaskLive(t.GetState()) && (r.lossProposed || r.bound && m.timeSinceHeard(r.node, now) >= ganglease.SuspectTimeout) {
				unreachable = append(unreachable, r)
			}
		}
		if g.enforced {
			commands = append(commands, m.markFencedRanksLost(st, unreachable, now)...)
		} else {
			commands = append(commands, m.reportExpiryWithoutEnforcing(st, g, unreachable, now)...)
		}
		return len(unreachable) == 0
	})
	if m.leaseCheckAt = 0; len(m.suspects) > 0 {
		m.leaseCheckAt = now + leaseCheckInterval
	}
	return commands
}

// exitedWithoutRelease reports whether a task ended without releasing its wards. A program that
// exits with code 0 releases its wards, even if llmos then fails the task with code 1.
func exitedWithoutRelease(t *pb.Task) bool {
	if s := t.GetState(); s != pb.TaskState_TASK_STATE_FAILED && s != pb.TaskState_TASK_STATE_STOPPED {
		return false
	}
	// Released agents and state versions before 7 do not set ProgramFailed.
	return t.ExitCode != 1 || t.ProgramFailed || strings.HasPrefix(t.Reason, taskconventions.ExitReason(1))
}

// isLeaseExpired reports whether a rank's lease has expired. The leader must have had no recent
// contact with the node and granted no recent renewal, and agrees must be true for a majority of
// the witnesses.
func (m *Monitor) isLeaseExpired(st *state.State, r *rankLease, now time.Duration, agrees func(witness *rankLease) bool) bool {
	return now-r.renewedAt >= ganglease.ExpiryTimeout && m.timeSinceHeard(r.node, now) >= ganglease.Duration && st.Node(r.node).GetState() != pb.NodeState_NODE_STATE_READY && r.witnessMajority(agrees)
}

func (r *rankLease) witnessMajority(agrees func(witness *rankLease) bool) bool {
	n := 0
	for _, witness := range r.witnesses {
		if agrees(witness) {
			n++
		}
	}
	return n >= ganglease.Majority(len(r.witnesses))
}

// markFencedRanksLost returns commands that mark fenced ranks as lost. A rank is fenced, and cannot
// be running, once a majority of its witnesses have stopped replying.
func (m *Monitor) markFencedRanksLost(st *state.State, unreachable []*rankLease, now time.Duration) (commands []*pb.Command) {
	var fenced []*rankLease
	more, waited := false, false
	for _, r := range unreachable {
		if r.lossProposed || m.isLeaseExpired(st, r, now, func(witness *rankLease) bool {
			return r.ballot != 0 && witness.reportAbout(r).GetBallot() == r.ballot || witness.endedAt > 0 && now-witness.endedAt >= ganglease.ExpiryTimeout
		}) {
			r.fencedAt = cmp.Or(r.fencedAt, now)
			fenced, waited = append(fenced, r), waited || now-r.fencedAt >= maxFenceBatchDelay
			continue
		}
		r.fencedAt = 0
		more = more || r.witnessMajority(func(witness *rankLease) bool { return witness.reportAbout(r).GetSilentMs() > 0 })
	}
	if more && !waited {
		return nil
	}
	lost := map[string]*pb.LoseTasks{}
	for _, r := range fenced {
		if r.lossProposed = true; lost[r.node] == nil {
			lost[r.node] = &pb.LoseTasks{NodeId: r.node,
				Reason: fmt.Sprintf("node %s has been unreachable from both the servers and the job's other nodes for %s", st.Node(r.node).GetName(), ganglease.ExpiryTimeout)}
			commands = append(commands, loseTasksCommand(lost[r.node]))
		}
		lost[r.node].TaskIds = append(lost[r.node].TaskIds, r.task)
	}
	return commands
}

// reportExpiryWithoutEnforcing returns event commands for a gang in report mode. lease.lapsed marks
// a node whose ranks would be replaced now. lease.regained marks such a node that became reachable
// again.
func (m *Monitor) reportExpiryWithoutEnforcing(st *state.State, g *gangLeases, unreachable []*rankLease, now time.Duration) (commands []*pb.Command) {
	emitEvent := func(r *rankLease, kind, format string, args ...any) {
		if g.eventCount++; g.eventCount <= maxEventsPerAttempt {
			commands = append(commands, &pb.Command{Op: &pb.Command_Remark{Remark: &pb.Remark{TaskId: r.task, Kind: kind, Message: fmt.Sprintf(format, args...)}}})
		}
	}
	for _, r := range unreachable {
		if !g.reportedNodes[r.node] && m.isLeaseExpired(st, r, now, func(witness *rankLease) bool {
			return witness.reportAbout(r).GetSilentMs() >= ganglease.ExpiryTimeout.Milliseconds() && now-witness.reportedAt < ganglease.SuspectTimeout
		}) {
			g.reportedNodes[r.node] = true
			emitEvent(r, "lease.lapsed", "node %s has been unreachable from both the servers and the job's other nodes for %s; with lease: act in the job file, the node's ranks would be replaced now",
				st.Node(r.node).GetName(), ganglease.ExpiryTimeout)
		}
	}
	for _, r := range g.sortedRanks {
		if g.reportedNodes[r.node] && m.timeSinceHeard(r.node, now) < ganglease.SuspectTimeout && state.IsTaskLive(st.Task(r.task).GetState()) {
			delete(g.reportedNodes, r.node)
			emitEvent(r, "lease.regained", "node %s is reachable again; with lease: act in the job file, the attempt would have been stopped", st.Node(r.node).GetName())
		}
	}
	return commands
}

// taskLostDeadline returns when a task counts as lost, given that the task's node was last heard at
// heardAt. An enforced lease can extend the deadline. A rank that still reaches a witness is
// running. If the witnesses are unreachable too, the gang is probably running behind a broken link.
func (m *Monitor) taskLostDeadline(st *state.State, t *pb.Task, heardAt, now time.Duration) time.Duration {
	job := st.Job(t.JobId)
	after := m.lostTimeout(job)
	if job.GetSpec().GetLease() != pb.LeaseMode_LEASE_MODE_ACT {
		return heardAt + after
	}
	g := m.gangForTask(st, t, now)
	if g == nil || g.ranks[t.Rank] == nil {
		return heardAt + after
	}
	if a := st.Attempt(t.JobId, t.Epoch); a.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE || a.GetRunningMs() == 0 {
		m.scheduleLeaseCheck(g, now+leaseCheckInterval) // the witnesses are exiting and will send no more reports
		return heardAt + after
	}
	r, confirmedUntil, missed := g.ranks[t.Rank], time.Duration(0), false
	for _, witness := range r.witnesses {
		if seen := witness.reportAbout(r); seen != nil && seen.SilentMs == 0 {
			confirmedUntil = max(confirmedUntil, witness.reportedAt+witnessReportTTL)
		} else if witness.report != nil && now-witness.reportedAt < witnessReportTTL {
			missed = true
		}
	}
	if missed || job.Spec.LostAfterMs > 0 {
		return max(heardAt+after, confirmedUntil)
	}
	return max(heardAt, confirmedUntil) + max(after, unreachableGangTimeout)
}
