package notifier

import (
	"fmt"
	"maps"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// maxBestRunLineBytes keeps long parameter values out of chat messages and emails.
const maxBestRunLineBytes = 500

// runsData summarizes the metrics of an array's elements.
type runsData struct {
	Metric   string   `json:"metric"`
	Diverged int      `json:"diverged"`
	Best     *bestRun `json:"best,omitempty"`
}

type bestRun struct {
	ID         string            `json:"id"`
	Value      float64           `json:"value"`
	Parameters map[string]string `json:"parameters,omitempty"`
}

// summarizeRuns returns the summary of a ranking, or nil if no run has reported a metric.
func summarizeRuns(ranking *pb.ListRunsResponse) *runsData {
	if len(ranking.GetMetricNames()) == 0 {
		return nil
	}
	summary := &runsData{Metric: ranking.Metric}
	for _, run := range ranking.Runs {
		if run.Problem.GetKind() == pb.ProblemKind_PROBLEM_KIND_DIVERGED {
			summary.Diverged++
		}
		if run.JobId != ranking.BestJobId {
			continue
		}
		metric := runmetrics.Find(run.Metrics, ranking.Metric)
		summary.Best = &bestRun{ID: run.JobId, Value: metric.GetMin(), Parameters: run.Parameters}
		if ranking.Goal == pb.MetricGoal_METRIC_GOAL_MAX {
			summary.Best.Value = metric.GetMax()
		}
	}
	return summary
}

func (r *runsData) textLines() (lines []string) {
	if r == nil {
		return nil
	}
	if r.Diverged > 0 {
		lines = append(lines, fmt.Sprintf("Diverged runs: %d", r.Diverged))
	}
	if r.Best == nil {
		return lines
	}
	line := fmt.Sprintf("Best run: %s, with %s %.4g", r.Best.ID, r.Metric, r.Best.Value)
	for _, name := range slices.Sorted(maps.Keys(r.Best.Parameters)) {
		if word := ", " + name + "=" + r.Best.Parameters[name]; len(line)+len(word) <= maxBestRunLineBytes {
			line += word
		}
	}
	return append(lines, line)
}
