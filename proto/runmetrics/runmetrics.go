// Package runmetrics combines the metric summaries of tasks, and decides whether a run has diverged.
// The state machine uses these rules, so a change needs a new state version.
package runmetrics

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// ToProto converts a task's summary. It returns nil for nil.
func ToProto(s *taskconventions.MetricSummary, rank int32) *pb.MetricSummary {
	if s == nil {
		return nil
	}
	out := &pb.MetricSummary{Rank: rank, Step: s.Step}
	for _, m := range s.Metrics {
		out.Metrics = append(out.Metrics, &pb.Metric{Name: m.Name, Count: m.Count, Last: m.Last, Min: m.Min, Max: m.Max,
			MinStep: m.MinStep, MaxStep: m.MaxStep, NonFinite: m.NonFinite, NonFiniteStep: m.NonFiniteStep})
	}
	return out
}

// IsValid reports whether a summary from the given rank is well formed and within the limits.
func IsValid(s *pb.MetricSummary, rank int32) bool {
	if s.GetRank() != rank || len(s.GetMetrics()) == 0 || len(s.ProtoReflect().GetUnknown()) > 0 {
		return false
	}
	if best := s.BestModel; best != nil && (len(best.ProtoReflect().GetUnknown()) > 0 || !areValid(best.Metrics)) {
		return false
	}
	return areValid(s.Metrics)
}

func areValid(metrics []*pb.Metric) bool {
	if len(metrics) > limits.ProgressValues {
		return false
	}
	previous := ""
	for _, m := range metrics {
		switch {
		case m.GetName() <= previous || len(m.Name) > limits.ProgressNameBytes || len(m.ProtoReflect().GetUnknown()) > 0:
			return false
		case !taskconventions.IsFinite(m.Last) || !taskconventions.IsFinite(m.Min) || !taskconventions.IsFinite(m.Max):
			return false
		case m.NonFinite != "" && !IsNonFiniteValue(m.NonFinite):
			return false
		case m.SinceRestart != nil: // only MarkRestart sets the field
			return false
		}
		previous = m.Name
	}
	return true
}

// IsNonFiniteValue reports whether text is one of the three values that are not finite.
func IsNonFiniteValue(text string) bool { return text == "NaN" || text == "+Inf" || text == "-Inf" }

// Find returns the named metric, or nil.
func Find(s *pb.MetricSummary, name string) *pb.Metric { return findMetric(s.GetMetrics(), name) }

func findMetric(metrics []*pb.Metric, name string) *pb.Metric {
	for _, m := range metrics {
		if m.Name == name {
			return m
		}
	}
	return nil
}

// Merge returns a job's summary after a later task's summary is added. Either can be nil, and neither
// is modified. Ranks often report different values for one metric, so only the lowest rank counts.
func Merge(earlier, later *pb.MetricSummary) *pb.MetricSummary {
	switch {
	case later == nil || earlier != nil && Outranks(earlier, later):
		return earlier
	case earlier == nil || Outranks(later, earlier):
		return later
	}
	merged := &pb.MetricSummary{Rank: later.Rank, Step: later.Step, Automatic: earlier.Automatic && later.Automatic, BestModel: later.BestModel}
	for _, m := range later.Metrics {
		merged.Metrics = append(merged.Metrics, mergeMetric(Find(earlier, m.Name), m))
	}
	for _, m := range earlier.Metrics {
		if Find(later, m.Name) == nil && len(merged.Metrics) < limits.ProgressValues {
			merged.Metrics = append(merged.Metrics, m)
		}
	}
	slices.SortFunc(merged.Metrics, func(a, b *pb.Metric) int { return strings.Compare(a.Name, b.Name) })
	return merged
}

// Outranks reports whether a job shows the summary of rank a and not that of rank b. Reports precede
// automatic metrics, and then the lower rank wins.
func Outranks(a, b *pb.MetricSummary) bool {
	if a.Rank != b.Rank && a.Automatic != b.Automatic {
		return b.Automatic
	}
	return a.Rank < b.Rank
}

// WithAutomatic returns a task's reported metrics, and the automatic metrics with other names. Either
// can be nil, and neither is modified.
func WithAutomatic(reported, automatic *pb.MetricSummary) *pb.MetricSummary {
	if reported == nil || automatic == nil {
		return cmp.Or(reported, automatic)
	}
	isReported := func(m *pb.Metric) bool { return Find(reported, m.Name) != nil }
	others := slices.DeleteFunc(slices.Clone(automatic.Metrics), isReported)
	all := Merge(&pb.MetricSummary{Rank: reported.Rank, Metrics: others}, reported)
	all.Step = cmp.Or(all.Step, automatic.Step)
	return all
}

func mergeMetric(earlier, later *pb.Metric) *pb.Metric {
	if earlier.GetCount() == 0 {
		return later
	}
	m := proto.CloneOf(later)
	m.Count += earlier.Count
	m.SinceRestart = mergeRestartRanges(earlier, later)
	if later.Count == 0 {
		m.Last = earlier.Last
	}
	if later.Count == 0 || earlier.Min <= later.Min {
		m.Min, m.MinStep = earlier.Min, earlier.MinStep
	}
	if later.Count == 0 || earlier.Max >= later.Max {
		m.Max, m.MaxStep = earlier.Max, earlier.MaxStep
	}
	return m
}

// Divergence returns the loss metric that stopped being finite first, or nil if the latest value of
// every loss is finite.
//
// Other metrics do not count, because a gradient norm is routinely infinite in mixed precision. An
// infinite loss counts only after a finite one, because scripts initialize a best loss to infinity.
// The metric named "loss" always counts.
func Divergence(s *pb.MetricSummary) *pb.Divergence {
	var first *pb.Divergence
	for _, m := range s.GetMetrics() {
		if m.NonFinite == "" || !IsLoss(m.Name) || m.NonFinite != "NaN" && m.Count == 0 && m.Name != "loss" {
			continue
		}
		if first == nil || m.NonFiniteStep < first.Step {
			first = &pb.Divergence{Metric: m.Name, Value: m.NonFinite, Step: m.NonFiniteStep, Rank: s.Rank}
		}
	}
	return first
}

// IsLoss reports whether a metric's name denotes a loss, such as loss, val_loss or train/loss.
func IsLoss(name string) bool {
	name = strings.ToLower(name)
	return strings.Contains(name, "loss") && !strings.Contains(name, "scale")
}

// DescribeDivergence returns a sentence such as "loss has been NaN since step 12". The rank is named
// only for a job with several tasks.
func DescribeDivergence(d *pb.Divergence, worldSize int32) string {
	subject := d.Metric
	if worldSize > 1 {
		subject += fmt.Sprintf(" of rank %d", d.Rank)
	}
	if d.Step == 0 {
		return fmt.Sprintf("%s is %s", subject, d.Value)
	}
	return fmt.Sprintf("%s has been %s since step %d", subject, d.Value, d.Step)
}
