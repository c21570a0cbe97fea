package runmetrics

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// SelectMetric returns the metric by which runs are ranked, after one more run is considered.
// selected is the result for the earlier runs, and requested is the user's choice, if any. The
// result is "" until a run reports a suitable metric. The order of the runs does not matter.
func SelectMetric(selected, requested string, run *pb.MetricSummary) string {
	var names []string
	if selected != "" {
		names = append(names, selected)
	}
	for _, m := range run.GetMetrics() {
		names = append(names, m.Name)
	}
	if requested == "" {
		slices.Sort(names)
		return defaultMetric(names)
	}
	name := ResolveName(names, requested)
	if !slices.Contains(names, name) {
		return ""
	}
	return name
}

// Cost returns the best value of a metric, negated if higher values are better.
func Cost(m *pb.Metric, goal pb.MetricGoal) float64 {
	return ValueCost(bestValue(m, goal), goal)
}

// ValueCost returns value, negated if higher values are better.
func ValueCost(value float64, goal pb.MetricGoal) float64 {
	if goal == pb.MetricGoal_METRIC_GOAL_MAX {
		return -value
	}
	return value
}

func bestValue(m *pb.Metric, goal pb.MetricGoal) float64 {
	if goal == pb.MetricGoal_METRIC_GOAL_MAX {
		return m.GetMax()
	}
	return m.GetMin()
}

// IsDisqualified reports whether a run cannot be the best run, whatever its metrics are.
func IsDisqualified(run *pb.Run) bool {
	return run.State == pb.JobState_JOB_STATE_FAILED || run.State == pb.JobState_JOB_STATE_CANCELLED ||
		run.Problem.GetKind() == pb.ProblemKind_PROBLEM_KIND_DIVERGED
}

// ResolveName adds the evaluation prefix to name if only evaluations have reported the metric.
func ResolveName(reported []string, name string) string {
	prefixed := EvaluationPrefix + name
	if !slices.Contains(reported, name) && slices.Contains(reported, prefixed) {
		return prefixed
	}
	return name
}

// defaultMetric prefers a validation loss, then "loss", then another loss, and then the first metric.
func defaultMetric(names []string) string {
	for _, matches := range []func(string) bool{
		func(name string) bool {
			return IsLoss(name) && strings.Contains(strings.ToLower(name), "val")
		},
		func(name string) bool { return name == "loss" },
		IsLoss,
		func(string) bool { return true },
	} {
		if i := slices.IndexFunc(names, matches); i >= 0 {
			return names[i]
		}
	}
	return ""
}

// higherIsBetter lists the words that mark a metric whose higher values are better.
var higherIsBetter = []string{"acc", "accuracy", "auc", "auroc", "bleu", "f1", "iou", "map", "precision", "recall", "return", "reward", "rouge", "score", "throughput", "top1", "top5"}

// Goal returns the requested goal, or else the goal that the metric's name suggests.
func Goal(name string, requested pb.MetricGoal) pb.MetricGoal {
	if requested != pb.MetricGoal_METRIC_GOAL_UNSPECIFIED {
		return requested
	}
	name = strings.ToLower(name)
	words := strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune("_/.-@:", r) })
	isHigher := slices.ContainsFunc(words, func(word string) bool { return slices.Contains(higherIsBetter, word) })
	if !IsLoss(name) && (isHigher || strings.HasSuffix(name, "_per_s")) {
		return pb.MetricGoal_METRIC_GOAL_MAX
	}
	return pb.MetricGoal_METRIC_GOAL_MIN
}
