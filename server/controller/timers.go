package controller

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// timerLoop proposes time-driven commands: cron runs, claim expiry, job time limits and evictions
// from drained nodes. Due work is derived from the state and the current time, so no timers need to
// be persisted.
type timerLoop struct {
	proposalSlot
	nextDueAt time.Duration // time at which the next item is due; 0 if there is none
	scanned   *state.State  // state from which nextDueAt was computed; nil forces a scan
	// unreplacedSince records since when a replica on a drained node has had no replacement in sight.
	unreplacedSince map[string]time.Duration
}

// proposalDone forces a rescan after a proposal. If a command was rejected, proposalDone delays
// the next proposal, which would otherwise repeat that command immediately.
func (l *timerLoop) proposalDone(c *Controller, ev ProposalDone, applied bool) {
	l.scanned = nil
	if !applied {
		return
	}
	rejected := false
	for _, r := range ev.Results {
		rejected = rejected || r.GetFault() != nil
		for _, f := range r.GetEvictions() {
			rejected = rejected || f.GetKind() != pb.ErrorKind_ERROR_KIND_UNSPECIFIED
		}
	}
	if rejected {
		l.retryAt = c.now + maxRetryDelay
	}
}

// maxTimerCommands is the maximum number of commands per timer proposal. Remaining work goes into
// the next proposal.
const maxTimerCommands = 256

// run proposes the commands that are due now.
func (l *timerLoop) run(c *Controller) {
	changed := l.scanned == nil || !l.scanned.SameWork(c.st) || c.st.HasPendingPropagation()
	if !changed {
		l.scanned = c.st // releases the older state
	}
	if (!changed && (l.nextDueAt == 0 || c.now < l.nextDueAt)) || !l.canPropose(c, true) {
		return
	}
	l.scanned, l.nextDueAt = c.st, 0
	d := timerScan{c: c, nowMS: c.wallClockMS(), evicted: map[string]bool{}, unreplacedSince: map[string]time.Duration{}}
	d.expireClaims()
	d.checkTimedJobs()
	d.collectEvictions()
	l.unreplacedSince = d.unreplacedSince
	if d.nextDueMS > 0 {
		l.nextDueAt = c.stateReceivedAt + time.Duration(d.nextDueMS-c.st.TimeMS())*time.Millisecond
	}
	if len(d.commands) > 0 {
		c.propose(l, d.commands)
	}
}

func (l *timerLoop) nextWakeup(c *Controller) time.Duration {
	return earliestAfter(c.now, l.nextDueAt)
}

// timerScan collects the commands that are due at nowMS, and finds the next due time.
type timerScan struct {
	c         *Controller
	nowMS     int64
	nextDueMS int64 // Unix milliseconds; 0 if nothing is scheduled
	commands  []*pb.Command
	evicted   map[string]bool // IDs of the jobs already evicted in this scan

	unreplacedSince map[string]time.Duration // the next value of timerLoop.unreplacedSince
}

// isDue reports whether the time atMS has been reached and the proposal has space for another
// command. Otherwise isDue records the time as a candidate for nextDueMS.
func (t *timerScan) isDue(atMS int64) bool {
	if atMS <= t.nowMS && len(t.commands) < maxTimerCommands {
		return true
	}
	if t.nextDueMS == 0 || atMS < t.nextDueMS {
		t.nextDueMS = max(atMS, t.nowMS+1)
	}
	return false
}

func (t *timerScan) expireClaims() {
	lapse := &pb.LapseClaims{}
	for j := range t.c.st.ClaimedJobs() { // includes jobs whose last attempt is still ending
		if t.isDue(j.Claim.UntilMs) {
			lapse.JobIds = append(lapse.JobIds, j.Id)
		}
	}
	// Any log entry advances pending propagations.
	if len(lapse.JobIds) > 0 || t.c.st.HasPendingPropagation() {
		t.commands = append(t.commands, &pb.Command{Op: &pb.Command_LapseClaims{LapseClaims: lapse}})
	}
}

// checkTimedJobs fires due cron jobs and stops jobs that have reached their time limit.
func (t *timerScan) checkTimedJobs() {
	for _, e := range t.c.view.withTimers {
		j := e.job
		t.checkRun(j)
		t.checkResumePoint(j)
		t.checkWarning(e)
		switch {
		case j.State == pb.JobState_JOB_STATE_SCHEDULED:
			t.fireCronIfDue(e)
		case j.Spec.TimeLimitMs > 0 && e.attempt.GetState() == pb.AttemptState_ATTEMPT_STATE_LIVE && !j.StopRequested:
			since, phase := e.attempt.RunningMs, ""
			if since == 0 {
				since, phase = e.pulls.oldestMS(t.c.st, j.Epoch), " while pulling its image"
			}
			if since > 0 && t.isDue(since+j.Spec.TimeLimitMs+t.c.cfg.ClockJumpSince(since)) {
				limit := time.Duration(j.Spec.TimeLimitMs) * time.Millisecond
				t.commands = append(t.commands, &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: j.Id, Failed: true,
					Reason: fmt.Sprintf("the job reached its time limit of %s%s", limit, phase)}}})
			}
		}
	}
}

// collectEvictions evicts attempts that run on a departing node or on a node past its drain deadline,
// are hung, have a straggler or are about to run out of memory.
func (t *timerScan) collectEvictions() {
	plan := &pb.ApplyPlan{}
	evict := func(e *jobEntry, reason *pb.Eviction) {
		if e == nil || e.attempt.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE || e.job.StopRequested || t.evicted[e.job.Id] {
			return
		}
		t.evicted[e.job.Id] = true
		reason.JobId, reason.Epoch = e.job.Id, e.job.Epoch
		plan.Evictions = append(plan.Evictions, reason)
	}
	for _, e := range t.c.view.drainedNodes {
		stopAtMS, reason := e.node.Drain.GetStopAtMs(), "node %s is being drained"
		if e.node.Departure != nil { // overrides the schedule of an operator's drain
			stopAtMS, reason = t.nowMS, "the host of node %s is about to shut down"
		}
		if stopAtMS == 0 || len(e.value.Holdings) == 0 || !t.isDue(stopAtMS) {
			continue
		}
		for _, h := range e.value.Holdings {
			if job := t.c.view.jobs[h.JobID]; !t.postponesEviction(job, e.node) {
				evict(job, &pb.Eviction{Kind: pb.EvictionKind_EVICTION_KIND_DRAIN, Reason: fmt.Sprintf(reason, e.node.Name)})
			}
		}
	}
	t.c.view.alerted = slices.DeleteFunc(t.c.view.alerted, func(e *jobEntry) bool { return !e.hasAlert() })
	for _, e := range t.c.view.alerted {
		if !e.isRunning() {
			continue
		}
		t.commands = append(t.commands, e.hang.TakeEventCommands()...)
		if reason := e.hang.HangReason(e.job.Epoch); reason != "" {
			evict(e, &pb.Eviction{Kind: pb.EvictionKind_EVICTION_KIND_HUNG, Reason: reason})
		}
		if task, reason := e.hang.StragglerToEvict(e.job.Epoch); task != "" {
			evict(e, &pb.Eviction{Kind: pb.EvictionKind_EVICTION_KIND_SLOW, Reason: reason, TaskId: task})
		}
		if e.usage != nil && e.usage.evictReason != "" && e.usage.epoch == e.job.Epoch {
			evict(e, &pb.Eviction{Kind: pb.EvictionKind_EVICTION_KIND_FORECAST, Reason: e.usage.evictReason})
		}
	}
	if len(plan.Evictions) > 0 {
		t.commands = append(t.commands, &pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: plan}})
	}
}
