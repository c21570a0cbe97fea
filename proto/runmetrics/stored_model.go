package runmetrics

import (
	"cmp"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// This file finds the value of a metric that belongs to the model that a run has stored.

// StoredValue returns the value of the named metric for a run's stored model. ok is false if that value
// is missing or not finite. goal must not be unspecified.
func StoredValue(run *pb.MetricSummary, name string, goal pb.MetricGoal, stored pb.StoredModel) (value float64, ok bool) {
	m := Find(run, name)
	if m.GetCount() == 0 {
		return 0, false
	}
	if strings.HasPrefix(name, EvaluationPrefix) { // each score belongs to a stored checkpoint
		return bestValue(m, goal), true
	}
	storesBest := stored == pb.StoredModel_STORED_MODEL_BEST || stored != pb.StoredModel_STORED_MODEL_LAST && run.BestModel != nil
	if !storesBest {
		return m.Last, m.NonFinite == ""
	}
	// A Trainer can select by another metric, and considers only the steps that it has saved.
	if selected := findMetric(run.BestModel.GetMetrics(), name); selected != nil {
		return selected.Last, selected.NonFinite == ""
	}
	if r := m.SinceRestart; r != nil {
		m = &pb.Metric{Min: r.Min, Max: r.Max}
	}
	return bestValue(m, goal), true
}

// MarkRestart returns a copy of the summary of a task that has started without the models of earlier
// attempts. After Merge, StoredValue ignores the best values of those attempts.
func MarkRestart(s *pb.MetricSummary) *pb.MetricSummary {
	s = proto.CloneOf(s)
	for _, m := range s.Metrics {
		if m.Count > 0 {
			m.SinceRestart = &pb.MetricRange{Min: m.Min, Max: m.Max}
		}
	}
	return s
}

// mergeRestartRanges returns Metric.since_restart for the merge of two metrics.
func mergeRestartRanges(earlier, later *pb.Metric) *pb.MetricRange {
	r := earlier.SinceRestart
	if r == nil || later.SinceRestart != nil || later.Count == 0 {
		return cmp.Or(later.SinceRestart, r)
	}
	return &pb.MetricRange{Min: min(r.Min, later.Min), Max: max(r.Max, later.Max)}
}

// BestStoredRun returns the run of a ranking whose stored model is best, and the value of that model.
// The run is nil if no run qualifies. If runs of one sweep tie, the lowest index wins.
func BestStoredRun(ranking *pb.ListRunsResponse, stored pb.StoredModel) (best *pb.Run, value float64) {
	for _, run := range ranking.Runs {
		v, ok := StoredValue(run.Metrics, ranking.Metric, ranking.Goal, stored)
		if !ok || IsDisqualified(run) {
			continue
		}
		order := cmp.Or(
			cmp.Compare(ValueCost(v, ranking.Goal), ValueCost(value, ranking.Goal)),
			cmp.Compare(len(run.JobId), len(best.GetJobId())),
			strings.Compare(run.JobId, best.GetJobId()),
		)
		if best == nil || order < 0 {
			best, value = run, v
		}
	}
	return best, value
}
