package runmetrics

import (
	"cmp"
	"slices"
	"strings"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// EvaluationPrefix separates the metrics of a run's evaluations from the metrics of its trainer.
// Frameworks already use "eval/" and "eval_".
const EvaluationPrefix = "eval:"

// These limits bound the size of a job's record.
const (
	maxScoresPerMetric = 256
	maxScoresPerJob    = 1024
)

// AddEvaluation returns a run's evaluation metrics with the results of one more evaluation. The
// arguments are not modified.
func AddEvaluation(metrics []*pb.EvaluationMetric, evaluation *pb.Job) []*pb.EvaluationMetric {
	var out []*pb.EvaluationMetric
	for _, m := range metrics {
		out = append(out, &pb.EvaluationMetric{Name: m.Name, Count: m.Count, Scores: slices.Clone(m.Scores)})
	}
	for _, result := range evaluation.Metrics.GetMetrics() {
		i, found := slices.BinarySearchFunc(out, result.Name, func(m *pb.EvaluationMetric, name string) int { return strings.Compare(m.Name, name) })
		if !found && len(out) == limits.ProgressValues {
			continue
		}
		if !found {
			out = slices.Insert(out, i, &pb.EvaluationMetric{Name: result.Name})
		}
		addScore(out[i], &pb.EvaluationScore{
			Step:        evaluation.Spec.GetResume().GetStep(),
			Value:       result.Last,
			NonFinite:   result.NonFinite,
			JobNumber:   evaluation.Number,
			SubmittedMs: evaluation.SubmittedMs,
		})
	}
	for _, m := range out {
		for len(m.Scores) > min(maxScoresPerMetric, maxScoresPerJob/len(out)) {
			dropDensestScore(m)
		}
	}
	return out
}

// EvaluationsUpTo returns a run's evaluation metrics without the scores after step. The argument is
// not modified.
func EvaluationsUpTo(metrics []*pb.EvaluationMetric, step int64) []*pb.EvaluationMetric {
	var out []*pb.EvaluationMetric
	for _, m := range metrics {
		kept := &pb.EvaluationMetric{Name: m.Name, Count: m.Count}
		for _, score := range m.Scores {
			if score.Step <= step {
				kept.Scores = append(kept.Scores, score)
			} else if score.NonFinite == "" {
				kept.Count--
			}
		}
		if len(kept.Scores) > 0 {
			out = append(out, kept)
		}
	}
	return out
}

// addScore inserts a score in step order. If a step was saved twice, the later save counts.
func addScore(m *pb.EvaluationMetric, score *pb.EvaluationScore) {
	if score.NonFinite == "" {
		m.Count++
	}
	i, found := slices.BinarySearchFunc(m.Scores, score.Step, func(s *pb.EvaluationScore, step int64) int { return cmp.Compare(s.Step, step) })
	if !found {
		m.Scores = slices.Insert(m.Scores, i, score)
	} else if score.JobNumber > m.Scores[i].JobNumber {
		m.Scores[i] = score
	}
}

// dropDensestScore removes the score whose neighbors are closest to each other. It keeps the first,
// last, lowest and highest score, so m must have at least five scores.
func dropDensestScore(m *pb.EvaluationMetric) {
	summary := summarizeScores(m)
	gap := func(i int) int64 { return m.Scores[i+1].Step - m.Scores[i-1].Step }
	densest := 0
	for i := 1; i < len(m.Scores)-1; i++ {
		isExtreme := m.Scores[i].Step == summary.MinStep || m.Scores[i].Step == summary.MaxStep
		if !isExtreme && (densest == 0 || gap(i) < gap(densest)) {
			densest = i
		}
	}
	m.Scores = slices.Delete(m.Scores, densest, densest+1)
}

func summarizeScores(m *pb.EvaluationMetric) *pb.Metric {
	out := &pb.Metric{Name: EvaluationPrefix + m.Name}
	for _, s := range m.Scores {
		if out.NonFinite == "" {
			out.NonFiniteStep = s.Step
		}
		out.NonFinite = s.NonFinite
		if s.NonFinite != "" {
			continue
		}
		if out.Count == 0 || s.Value < out.Min {
			out.Min = s.Value
			out.MinStep = s.Step
		}
		if out.Count == 0 || s.Value > out.Max {
			out.Max = s.Value
			out.MaxStep = s.Step
		}
		out.Count = m.Count
		out.Last = s.Value
		out.NonFiniteStep = 0
	}
	return out
}

// WithEvaluations returns a trainer's summary, which may be nil, together with the metrics of its
// evaluations. If the trainer itself reports a prefixed name, the trainer's metric stays.
func WithEvaluations(trainer *pb.MetricSummary, metrics []*pb.EvaluationMetric) *pb.MetricSummary {
	if len(metrics) == 0 {
		return trainer
	}
	out := &pb.MetricSummary{Rank: trainer.GetRank(), Step: trainer.GetStep(), Metrics: slices.Clone(trainer.GetMetrics()), BestModel: trainer.GetBestModel()}
	for _, m := range metrics {
		if Find(trainer, EvaluationPrefix+m.Name) == nil {
			out.Metrics = append(out.Metrics, summarizeScores(m))
		}
	}
	slices.SortFunc(out.Metrics, func(a, b *pb.Metric) int { return strings.Compare(a.Name, b.Name) })
	return out
}
