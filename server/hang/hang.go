// Package hang detects hung attempts, stragglers and divergence from task progress reports, and identifies
// the rank responsible. The package is pure; the caller evicts the attempt.
//
// A stall is measured by the clock of the node that runs the lowest rank that reports steps, so an
// unreachable node never proves a stall. A stall is not a hang while a debugger holds a rank. For
// a bounded time, it is also not a hang while a rank saves, evaluates, does heavy I/O or cannot be
// observed.
package hang

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/proto/taskconventions"
)

const (
	warmupSteps = 3 // steps before hang detection starts; the first steps include startup time

	// A stall is reported, even without hung_after, once it exceeds both minStallDuration and
	// stallStepMultiple average steps.
	minStallDuration  = 30 * time.Second
	stallStepMultiple = 10

	maxSaveDuration       = 10 * time.Minute // longest exemption after a rank declares a save
	maxEvalDuration       = time.Hour
	maxHeavyIODuration    = time.Hour        // longest exemption for heavy I/O, from the last step
	maxUnobservedDuration = 10 * time.Minute // longest exemption for unobservable ranks, from the last step

	sampleInterval  = 5 * time.Second // how often agents sample a task's activity
	pauseReportSkew = 3 * time.Second // a pause report may arrive this much before the lead rank's last step

	maxEventsPerAttempt = 8 // keeps the job's other events from being displaced

	// A rank is left behind once its silence exceeds leftBehindIntervalMultiple times its longest
	// earlier interval between steps. Such events do not count toward maxEventsPerAttempt.
	leftBehindIntervalMultiple    = 4
	maxLeftBehindEventsPerAttempt = 2
)

// Detector holds the leader's hang and straggler state for a job's latest attempt. The zero value
// is ready to use.
type Detector struct {
	epoch uint64
	ranks map[int32]*rankState

	leadRank                int32 // lowest rank that reports steps
	firstStep, step         int64
	firstMS                 int64         // time of firstStep; this and the next two use the lead rank's node clock
	lastStepMS              int64         // when step last increased
	excusedMS               int64         // when the stall was last exempt
	lastStepAt              time.Duration // when step last increased, by the leader's monotonic clock
	stallReason, hangReason string        // messages for users; empty if not stalled or not hung
	stallReported           bool          // an event has been queued for the current stall

	straggler            stragglerState
	pendingEvents        []*pb.Command
	eventCount           int
	leftBehindEventCount int
}

type rankState struct {
	progress  *pb.Progress
	sampledAt time.Duration  // when the latest activity sample arrived
	pausedAt  time.Duration  // when the rank last reported a pause
	work      [2]runningMean // work in the current straggler window, by workReported and workMeasured

	stalledAtStep       int64         // step at which observeRankLeftBehind last reported the rank
	stepMS              int64         // when the rank's step last changed, by the clock of the rank's node
	longestStepInterval time.Duration // longest time between two reported steps; 0 before the second step
}

// trackStepInterval updates the rank's reporting interval. before is the rank's previous report.
func (r *rankState) trackStepInterval(before *pb.Progress) {
	p := r.progress
	if p.Step <= 0 || p.Step == before.GetStep() {
		return
	}
	if r.stepMS > 0 {
		r.longestStepInterval = max(r.longestStepInterval, durationFromMS(p.TimeMs-r.stepMS))
	}
	r.stepMS = p.TimeMs
}

// Timestamp is one instant on both the leader's monotonic clock and the cluster clock.
type Timestamp struct {
	Monotonic time.Duration
	WallMS    int64
}

// Observe processes a progress report for a task of the job's latest attempt. It reports whether
// HangReason, StragglerToEvict or TakeEventCommands has a result.
func (d *Detector) Observe(st *state.State, t *pb.Task, p *pb.Progress, now Timestamp) bool {
	if d.epoch != t.Epoch {
		*d = Detector{epoch: t.Epoch}
	}
	d.observeDivergence(st, t, p)
	if p.Advisory {
		p = &pb.Progress{TaskId: p.TaskId, Rank: p.Rank, Sample: p.Sample}
	}
	if d.ranks == nil && p.Step <= 0 { // most jobs never report steps; keep no state for them
		return len(d.pendingEvents) > 0
	}
	r := d.stateForRank(t.Rank)
	before := r.progress
	if r.progress = p; p.Pause != "" && (p.TimeMs != before.GetTimeMs() || p.Pause != before.GetPause()) {
		r.pausedAt = now.Monotonic
	}
	r.trackStepInterval(before)
	d.trackLeadStep(t.Rank, p, now.Monotonic)
	if p.Sample != nil && p.Sample.TimeMs != before.GetSample().GetTimeMs() {
		r.sampledAt = now.Monotonic
		r.accumulateWork()
	}
	d.observeRankLeftBehind(st, t, r)
	if p.Sample == nil || t.Rank != d.leadRank || d.hangReason != "" || d.step < d.firstStep+warmupSteps || p.Steps > 0 && d.step >= p.Steps {
		return len(d.pendingEvents) > 0
	}
	d.evaluateStall(st, t, p.Sample.TimeMs, now)
	d.evaluateStragglerWindow(st, t, now.Monotonic)
	d.decideStragglerEviction(st, t.JobId)
	return d.hangReason != "" || d.straggler.evictTaskID != "" || len(d.pendingEvents) > 0
}

func (d *Detector) stateForRank(n int32) *rankState {
	if d.ranks == nil {
		d.ranks = map[int32]*rankState{}
	}
	if d.ranks[n] == nil {
		d.ranks[n] = &rankState{}
	}
	return d.ranks[n]
}

// trackLeadStep tracks the step count of the lowest rank that reports steps.
func (d *Detector) trackLeadStep(rank int32, p *pb.Progress, now time.Duration) {
	if p.Step <= 0 || p.TimeMs <= 0 {
		return
	}
	if d.firstMS == 0 || rank < d.leadRank || rank == d.leadRank && p.Step < d.step {
		d.leadRank, d.firstStep, d.step, d.firstMS = rank, p.Step, 0, p.TimeMs
	}
	if rank == d.leadRank && p.Step > d.step {
		d.step, d.lastStepMS, d.lastStepAt, d.stallReason, d.stallReported = p.Step, p.TimeMs, now, "", false
	}
}

// evaluateStall updates the stall and hang state. seenMS is the time of the lead rank's latest
// sample, by the clock of that rank's node.
func (d *Detector) evaluateStall(st *state.State, lead *pb.Task, seenMS int64, now Timestamp) {
	stalledFor := durationFromMS(seenMS - d.lastStepMS)
	after := durationFromMS(st.Job(lead.JobId).GetSpec().GetHungAfterMs())
	reportAfter := d.stallThreshold()
	if stalledFor < reportAfter && (after == 0 || stalledFor < after) {
		return
	}
	all := d.runningTasks(st, lead)
	summary := fmt.Sprintf("no training step reported for %s since step %d", stalledFor.Round(time.Second), d.step)
	if exemption := d.stallExemption(st, all, stalledFor, now); exemption != "" {
		d.excusedMS, d.stallReason = seenMS, summary+": "+exemption
		return
	}
	if !d.allRanksSampled(all, now.Monotonic) && stalledFor < maxUnobservedDuration {
		return
	}
	cause, culprit := DiagnoseStall(st, withoutAuxiliaryTasks(st, lead, all))
	if d.stallReason = summary; cause != "" {
		d.stallReason += ": " + cause
	}
	switch since := durationFromMS(seenMS - max(d.lastStepMS, d.excusedMS)); {
	case after > 0 && since >= after:
		d.hangReason = d.stallReason
	case since >= reportAfter && !d.stallReported:
		if d.stallReported = true; culprit == nil {
			culprit = lead
		}
		d.queueEvent(culprit, "task.stalled", d.stallReason)
	}
}

// stallThreshold returns how long a rank can report no step before the stall is reported. The lead
// rank must have finished its warmup.
func (d *Detector) stallThreshold() time.Duration {
	return max(minStallDuration, stallStepMultiple*durationFromMS(d.lastStepMS-d.firstMS)/time.Duration(d.step-d.firstStep))
}

// observeRankLeftBehind queues an event for a rank that has stopped reporting steps while the lead
// rank continues. The attempt is not hung, because it still makes progress.
func (d *Detector) observeRankLeftBehind(st *state.State, t *pb.Task, r *rankState) {
	p, lead := r.progress, d.ranks[d.leadRank]
	if t.Rank == d.leadRank || lead == nil || d.step < d.firstStep+warmupSteps || p.Step <= 0 || p.Step == p.Steps || p.Pause != "" || r.stalledAtStep == p.Step {
		return
	}
	own := TaskObservation{Task: t, Progress: p}
	if own.silence() < d.stallThreshold() || !(TaskObservation{Progress: lead.progress}).isAheadOf(own) {
		return
	}
	if r.longestStepInterval == 0 || own.silence()/leftBehindIntervalMultiple < r.longestStepInterval {
		return
	}
	if d.leftBehindEventCount >= maxLeftBehindEventsPerAttempt || state.IsAuxiliaryTask(st.Job(t.JobId).GetSpec(), t) {
		return
	}
	r.stalledAtStep = p.Step
	d.leftBehindEventCount++
	d.queueRemark(t, "task.stalled", fmt.Sprintf("%s has reported no training step for %s since step %d, while other ranks continue",
		own.describeRank(st), own.silence().Round(time.Second), p.Step))
}

// observeDivergence queues a command when a loss of the attempt is not finite and the state does not
// record a divergence yet. The command is repeated with each report until the state does.
func (d *Detector) observeDivergence(st *state.State, t *pb.Task, p *pb.Progress) {
	divergence := runmetrics.Divergence(p.Metrics)
	if divergence == nil || len(d.pendingEvents) > 0 || !runmetrics.IsValid(p.Metrics, t.Rank) {
		return
	}
	if state.IsTaskLive(t.State) && st.Attempt(t.JobId, t.Epoch).GetDivergence() == nil {
		d.pendingEvents = append(d.pendingEvents, &pb.Command{Op: &pb.Command_Remark{Remark: &pb.Remark{TaskId: t.Id, Kind: "job.diverged", Divergence: divergence}}})
	}
}

func durationFromMS(ms int64) time.Duration { return time.Duration(min(ms, 1<<40)) * time.Millisecond }

// runningTasks returns the running tasks of the attempt that lead belongs to.
func (d *Detector) runningTasks(st *state.State, lead *pb.Task) (all []TaskObservation) {
	for t := range st.JobTasks(lead.JobId, lead.Epoch) {
		if t.State == pb.TaskState_TASK_STATE_RUNNING {
			all = append(all, TaskObservation{Task: t, Progress: d.stateForRank(t.Rank).progress})
		}
	}
	return all
}

// withoutAuxiliaryTasks removes the tasks that do not train from all, unless lead is such a task.
// Those tasks do not run in step with the trainer, so their activity identifies no blocking rank.
func withoutAuxiliaryTasks(st *state.State, lead *pb.Task, all []TaskObservation) []TaskObservation {
	spec := st.Job(lead.JobId).GetSpec()
	if state.IsAuxiliaryTask(spec, lead) {
		return all
	}
	return slices.DeleteFunc(all, func(o TaskObservation) bool { return state.IsAuxiliaryTask(spec, o.Task) })
}

// allRanksSampled reports whether every rank has a recent activity sample from after the stall
// began. Ranks without any sample are ignored, because their node may not support sampling.
func (d *Detector) allRanksSampled(all []TaskObservation, now time.Duration) bool {
	for _, s := range all {
		if at := d.ranks[s.Task.Rank].sampledAt; s.Progress.GetSample() != nil && s.Task.Rank != d.leadRank && (at < d.lastStepAt+sampleInterval || now-at > 2*sampleInterval) {
			return false
		}
	}
	return true
}

// stallExemption returns the reason that a stall does not count as a hang, or "" if there is no
// such reason.
func (d *Detector) stallExemption(st *state.State, all []TaskObservation, stalledFor time.Duration, now Timestamp) string {
	if held := filterByActivity(all, pb.Doing_DOING_DEBUGGED); len(held) > 0 {
		return held[0].describeRank(st) + " is paused by a debugger"
	}
	for _, s := range all {
		// An agent that has just reconnected may send a current sample before it has read the steps
		// that were completed in the meantime.
		if n := st.Node(s.Task.NodeId); stalledFor < maxUnobservedDuration && (n.GetState() != pb.NodeState_NODE_STATE_READY || durationFromMS(now.WallMS-n.StateSinceMs) < sampleInterval) {
			return "the state of " + s.describeRank(st) + " is unknown, because the node is unreachable"
		}
	}
	if len(filterByActivity(all, pb.Doing_DOING_STOPPED)) > 0 { // a stopped rank blocks the gang, whatever the other ranks are doing
		return ""
	}
	for _, s := range all {
		activity, ok := declaredPause(s.Progress)
		at, limit := d.ranks[s.Task.Rank].pausedAt, maxEvalDuration
		if activity == taskconventions.PhaseSaving {
			limit = maxSaveDuration
		}
		if ok && at >= d.lastStepAt-pauseReportSkew && now.Monotonic-at < limit {
			return s.describeRank(st) + " is " + activity
		}
	}
	if moving := filterByActivity(all, pb.Doing_DOING_MOVING); len(moving) > 0 && stalledFor < maxHeavyIODuration {
		return moving[0].describeRank(st) + " is doing heavy I/O"
	}
	return ""
}

func (d *Detector) queueEvent(task *pb.Task, kind, message string) {
	if d.eventCount++; d.eventCount <= maxEventsPerAttempt {
		d.queueRemark(task, kind, message)
	}
}

func (d *Detector) queueRemark(task *pb.Task, kind, message string) {
	d.pendingEvents = append(d.pendingEvents, &pb.Command{Op: &pb.Command_Remark{Remark: &pb.Remark{TaskId: task.Id, Kind: kind, Message: message}}})
}

// TakeEventCommands returns and clears the pending commands that add job events.
func (d *Detector) TakeEventCommands() (commands []*pb.Command) {
	commands, d.pendingEvents = d.pendingEvents, nil
	return commands
}

// HasFindings reports whether the detector has an event to record, or a reason to evict the attempt with
// the given epoch.
func (d *Detector) HasFindings(epoch uint64) bool {
	straggler, _ := d.StragglerToEvict(epoch)
	return len(d.pendingEvents) > 0 || d.HangReason(epoch) != "" || straggler != ""
}

// HangReason returns why the attempt with the given epoch is hung, or "" if the attempt is not
// hung.
func (d *Detector) HangReason(epoch uint64) string {
	if d.epoch != epoch {
		return ""
	}
	return d.hangReason
}

// Explain returns why a running job is stalled or slow, or nil if the job is neither.
func (d *Detector) Explain(j *pb.Job) *pb.Explanation {
	switch {
	case d.epoch != j.Epoch:
	case d.stallReason != "" && j.GetSpec().GetHungAfterMs() == 0:
		return &pb.Explanation{Reason: d.stallReason, Remedy: "to restart a hung job from its checkpoint automatically, set hung_after in the job file"}
	case d.stallReason != "":
		return &pb.Explanation{Reason: d.stallReason}
	case d.straggler.reason != "":
		return &pb.Explanation{Reason: d.straggler.reason, Remedy: d.straggler.remedy(j)}
	}
	return nil
}
