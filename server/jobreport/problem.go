package jobreport

import (
	"cmp"
	"fmt"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// This file finds the problems that a job's state does not show. Every client displays the result, so
// the CLI and the console cannot disagree.

// JobMetrics returns a job's metrics over all attempts, and the metrics of its evaluations.
// progress holds the latest reports of the job's tasks. Only those of live tasks are added, because
// the job's record includes the others.
func JobMetrics(st *state.State, job *pb.Job, progress []*pb.Progress) *pb.MetricSummary {
	var live *pb.MetricSummary
	for _, p := range progress {
		if p.Metrics == nil || live != nil && !runmetrics.Outranks(p.Metrics, live) {
			continue
		}
		if job.Metrics == nil || state.IsTaskLive(st.Task(p.TaskId).GetState()) {
			live = p.Metrics
		}
	}
	metrics := runmetrics.Merge(job.Metrics, live)
	return runmetrics.WithEvaluations(metrics, job.EvaluationMetrics)
}

// DivergenceProblem returns the problem of a job whose latest attempt has diverged, or nil. attempt
// and progress belong to that attempt. A report from a running rank overrides the stored divergence,
// because a loss can become finite again.
func DivergenceProblem(job *pb.Job, attempt *pb.Attempt, progress []*pb.Progress) *pb.Problem {
	d := attempt.GetDivergence()
	if d == nil && attempt == nil { // an archived element of an array has only its job record
		d = runmetrics.Divergence(job.Metrics)
	}
	if job.State == pb.JobState_JOB_STATE_RUNNING {
		var first *pb.Divergence
		for _, p := range progress {
			if p.Metrics != nil && p.Rank == d.GetRank() {
				d = nil
			}
			if own := runmetrics.Divergence(p.Metrics); own != nil && (first == nil || own.Step < first.Step) {
				first = own
			}
		}
		d = cmp.Or(first, d)
	}
	if d == nil || job.State == pb.JobState_JOB_STATE_PENDING {
		return nil
	}
	return &pb.Problem{Kind: pb.ProblemKind_PROBLEM_KIND_DIVERGED, Step: d.Step, Rank: d.Rank,
		Text: "diverged: " + runmetrics.DescribeDivergence(d, attempt.GetWorldSize())}
}

// StallProblem returns the problem of a job with stalled ranks, or nil if stalls is empty.
func StallProblem(stalls []*pb.Stall, nowMS int64) *pb.Problem {
	if len(stalls) == 0 {
		return nil
	}
	s := stalls[0]
	since := (time.Duration(nowMS-s.SinceMs) * time.Millisecond).Round(time.Second)
	var text string
	switch {
	case s.Rank < 0:
		text = fmt.Sprintf("no progress for %s, at step %d", since, s.Step)
	case len(stalls) > 1:
		text = fmt.Sprintf("%d ranks have made no progress for %s; rank %d is at step %d, while others are at step %d", len(stalls), since, s.Rank, s.Step, s.FrontStep)
	default:
		text = fmt.Sprintf("rank %d has made no progress for %s; it is at step %d, while others are at step %d", s.Rank, since, s.Step, s.FrontStep)
	}
	if s.Cause != "" {
		text += ": " + s.Cause
	}
	return &pb.Problem{Kind: pb.ProblemKind_PROBLEM_KIND_STALLED, Text: text, Step: s.Step, Rank: s.Rank}
}

// ExplainProblem adds a job's problem, if it has one, to the explanation x.
func ExplainProblem(job *pb.Job, problem *pb.Problem, x *pb.Explanation) {
	x.Problem = problem
	switch {
	case problem == nil || job.EndReason.GetKind() == pb.EndKind_END_KIND_DIVERGED: // the reason states it
	case job.State != pb.JobState_JOB_STATE_RUNNING:
		x.Reason += "; the job " + problem.Text
	case problem.Kind == pb.ProblemKind_PROBLEM_KIND_DIVERGED:
		x.Details = append(x.Details, x.Reason)
		x.Reason = "the job " + problem.Text
		x.Remedy = fmt.Sprintf("to stop the job, run: llmos stop %s; to stop such jobs automatically, pass --stop-on-divergence to llmos run, or set stop_on_divergence: true in the job file", job.Id)
	case problem.Rank >= 0:
		x.Reason = problem.Text
		x.Remedy = cmp.Or(x.Remedy, fmt.Sprintf("to see the rank's last output, run: llmos logs --rank %d %s", problem.Rank, job.Id))
	default:
		x.Reason = problem.Text
	}
}
