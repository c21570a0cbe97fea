package jobreport

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file builds a job's goodput report from the attempt records in the state and the steps
// collected from the task logs.

// maxReportedLosses is the maximum number of restart losses in a report.
const maxReportedLosses = 100

// phaseNames are the names of the phases in API responses.
var phaseNames = [...]string{
	PhasePreparing: "preparing", PhaseStarting: "starting", PhaseUsefulSteps: "steps", PhaseRepeatedSteps: "again", PhaseCheckpointing: "saving",
	PhaseStalled: "standing", PhaseDetectingFailure: "noticing", PhaseStopping: "stopping", PhaseUnknown: "unknown",
}

// BuildGoodputReport returns the goodput report of a job at time now.
func BuildGoodputReport(st *state.State, job *pb.Job, collector *ProgressCollector, now int64) *pb.JobReport {
	r := &pb.JobReport{JobId: job.Id}
	var attempts []AttemptTimeline
	var records []*pb.Attempt
	for a := range st.Attempts(job.Id) {
		width, devices := attemptWidth(job, a)
		r.Widest, r.Devices = max(r.Widest, width), devices
		attempts, records = append(attempts, buildTimeline(st, a, collector, width)), append(records, a)
	}
	if len(attempts) == 0 {
		return r
	}
	r.Attempts, r.BeganMs = int32(len(attempts)), attempts[0].Placed
	r.EndedMs = attempts[len(attempts)-1].Ended
	breakdowns := BreakDownAttempts(attempts, now)
	var all, weighted PhaseDurations
	for i := range breakdowns {
		for part, ms := range breakdowns[i].PhaseDurations {
			all[part] += ms
			weighted[part] += ms * breakdowns[i].Width
		}
		if i > 0 {
			r.WaitedMs += max(0, attempts[i].Placed-attempts[i-1].Ended)
		}
	}
	r.HeldMs, r.Parts = all.Sum(), toTimeParts(all)
	for _, part := range r.Parts {
		part.Share = float64(weighted[slices.Index(phaseNames[:], part.Name)]) / float64(max(1, weighted.Sum()))
	}
	r.Losses = computeRestartLosses(st, records, breakdowns)
	if more := len(r.Losses) - maxReportedLosses; more > 0 {
		r.Losses, r.LossesLeftOut = r.Losses[:maxReportedLosses], int32(more)
	}
	return r
}

// attemptWidth returns the number of devices allocated to an attempt. If the job uses no devices,
// it returns the number of tasks and false.
func attemptWidth(job *pb.Job, a *pb.Attempt) (width int64, devices bool) {
	for i, role := range job.GetSpec().GetRoles() {
		count := role.Count
		if i < len(a.Counts) {
			count = a.Counts[i]
		}
		width += int64(role.GetResources().GetGpus()) * int64(count)
	}
	if job.GetAllocated() != nil {
		width = int64(job.Allocated.Gpus)
	}
	if width == 0 {
		return int64(max(1, a.WorldSize)), false
	}
	return width, true
}

// buildTimeline combines an attempt's records with the attempt's collected progress.
func buildTimeline(st *state.State, a *pb.Attempt, collector *ProgressCollector, width int64) AttemptTimeline {
	progress := collector.longestForAttempt(a.Epoch)
	g := AttemptTimeline{Epoch: a.Epoch, Width: width, Placed: a.PlacedMs, Running: a.RunningMs, Ended: a.EndedMs, ResumedStep: a.GetResume().GetStep(),
		Steps: progress.steps, CheckpointTimes: progress.checkpointTimes}
	for t := range st.JobTasks(a.JobId, a.Epoch) {
		if t.EndedMs > 0 && (g.FirstTaskEnded == 0 || t.EndedMs < g.FirstTaskEnded) {
			g.FirstTaskEnded = t.EndedMs
		}
	}
	if a.RunningMs == 0 && len(progress.steps) > 0 { // a rank failed before all ranks had started
		g.Running = progress.steps[0].At
	}
	return g
}

func toTimeParts(t PhaseDurations) (parts []*pb.TimePart) {
	for part, ms := range t {
		if ms > 0 {
			parts = append(parts, &pb.TimePart{Name: phaseNames[part], Ms: ms})
		}
	}
	return parts
}

// computeRestartLosses returns the time lost to each restart, largest first.
func computeRestartLosses(st *state.State, records []*pb.Attempt, breakdowns []AttemptBreakdown) (losses []*pb.TimeLoss) {
	for i, a := range records[:len(records)-1] {
		var t PhaseDurations
		was, next := breakdowns[i].PhaseDurations, breakdowns[i+1].PhaseDurations
		for _, part := range []Phase{PhaseRepeatedSteps, PhaseDetectingFailure, PhaseStopping} {
			t[part] = was[part]
		}
		for _, part := range []Phase{PhasePreparing, PhaseStarting} {
			t[part] = next[part]
		}
		loss := &pb.TimeLoss{Epoch: a.Epoch, Cause: describeEndWithCause(a), Node: causeNodeName(st, a), Ms: t.Sum(), Parts: toTimeParts(t)}
		if waited := records[i+1].PlacedMs - a.EndedMs; waited > 0 {
			loss.Ms += waited
			loss.Parts = append(loss.Parts, &pb.TimePart{Name: "waiting", Ms: waited})
		}
		losses = append(losses, loss)
	}
	slices.SortStableFunc(losses, func(a, b *pb.TimeLoss) int { return cmp.Compare(b.Ms, a.Ms) })
	return losses
}

// causeNodeName returns the name of the node whose task caused the attempt to end, or "".
func causeNodeName(st *state.State, a *pb.Attempt) string {
	t := st.Task(a.CauseTask)
	if a.CauseTask == "" || t == nil {
		return ""
	}
	return cmp.Or(st.Node(t.NodeId).GetName(), t.NodeId)
}

// describeEndWithCause describes how an attempt ended and why.
func describeEndWithCause(a *pb.Attempt) string {
	if a.Cause == "" {
		return DescribeAttemptEnd(a)
	}
	if compat.AttemptEndKind(a) == pb.EndKind_END_KIND_NODE_FAILED {
		return DescribeAttemptEnd(a) + " (" + a.Cause + ")"
	}
	return a.Cause // already describes the end
}

// DescribeAttemptEnd returns a short phrase for how an attempt ended, for a job that continues with
// another attempt.
func DescribeAttemptEnd(a *pb.Attempt) string {
	switch compat.AttemptEndKind(a) {
	case pb.EndKind_END_KIND_RESIZED:
		return "was stopped to resize the job"
	case pb.EndKind_END_KIND_HUNG:
		return "hung"
	case pb.EndKind_END_KIND_SLOW:
		return "was stopped to move off a slow node"
	case pb.EndKind_END_KIND_PREEMPTED, pb.EndKind_END_KIND_DRAINED, pb.EndKind_END_KIND_EXHAUSTION_PREDICTED:
		if a.EvictedFor != "" {
			return "was preempted for " + a.EvictedFor
		}
		return "was preempted"
	case pb.EndKind_END_KIND_NODE_FAILED:
		return "lost a node"
	}
	return "ended"
}
