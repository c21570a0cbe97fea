package jobreport

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestRankRuns(t *testing.T) {
	const lowest, highest = pb.MetricGoal_METRIC_GOAL_MIN, pb.MetricGoal_METRIC_GOAL_MAX
	newRun := func(id string, state pb.JobState, low, high float64) *pb.Run {
		run := &pb.Run{JobId: id, State: state, Metrics: &pb.MetricSummary{}}
		for _, name := range []string{"accuracy", "loss", "val_loss"} {
			run.Metrics.Metrics = append(run.Metrics.Metrics, &pb.Metric{Name: name, Count: 2, Min: low, Max: high})
		}
		return run
	}
	const byMin, byMax = "a b nan failed silent", "b a failed nan silent"
	for _, c := range []struct {
		sweep                 *pb.ArraySpec
		metric                string
		goal                  pb.MetricGoal
		wantMetric, wantOrder string
	}{
		{&pb.ArraySpec{}, "", 0, "val_loss", byMin},
		{&pb.ArraySpec{}, "accuracy", 0, "accuracy", byMax},
		{&pb.ArraySpec{}, "accuracy", lowest, "accuracy", byMin},
		{&pb.ArraySpec{Metric: "loss", Goal: highest}, "", 0, "loss", byMax},
		{&pb.ArraySpec{Metric: "accuracy", Goal: highest}, "loss", 0, "loss", byMin},
	} {
		diverged := newRun("nan", pb.JobState_JOB_STATE_SUCCEEDED, 0, 8)
		diverged.Problem = &pb.Problem{Kind: pb.ProblemKind_PROBLEM_KIND_DIVERGED}
		runs := []*pb.Run{{JobId: "silent"}, diverged, newRun("failed", pb.JobState_JOB_STATE_FAILED, 0.5, 9),
			newRun("b", pb.JobState_JOB_STATE_RUNNING, 2, 5), newRun("a", pb.JobState_JOB_STATE_SUCCEEDED, 1, 4)}
		resp := RankRuns(runs, []*pb.ArraySpec{c.sweep}, c.metric, c.goal)
		var ids []string
		for _, run := range resp.Runs {
			ids = append(ids, run.JobId)
		}
		if order := strings.Join(ids, " "); order != c.wantOrder || resp.Metric != c.wantMetric || resp.BestJobId != ids[0] {
			t.Errorf("RankRuns(%v, %q, %v) ranked %q by %s with the best run %q, want %q by %s with the first run as the best",
				c.sweep, c.metric, c.goal, order, resp.Metric, resp.BestJobId, c.wantOrder, c.wantMetric)
		}
	}
	if resp := RankRuns([]*pb.Run{newRun("failed", pb.JobState_JOB_STATE_FAILED, 1, 2)}, nil, "", 0); resp.BestJobId != "" {
		t.Errorf("RankRuns() of one failed run returned the best run %q, want none", resp.BestJobId)
	}
}
