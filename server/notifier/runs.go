package notifier

import (
	"fmt"
	"maps"
	"slices"
	"sync"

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

// maxCachedSummaries limits the entries of a summaryCache.
const maxCachedSummaries = 256

// summaryCache ranks a finished array once for all destinations and delivery attempts. A full cache
// evicts its oldest entry. A summaryCache is safe for concurrent use.
type summaryCache struct {
	rank func(jobID string) *pb.ListRunsResponse

	mu      sync.Mutex // not held during a ranking
	entries map[summaryKey]func() *runsData
	order   []summaryKey // oldest first
}

// summaryKey includes the Raft index of the event, so that a later event gets a new ranking.
type summaryKey struct {
	jobID string
	index uint64
}

func newSummaryCache(rank func(jobID string) *pb.ListRunsResponse) *summaryCache {
	return &summaryCache{rank: rank, entries: map[summaryKey]func() *runsData{}}
}

// summary returns the summary of the array that n is about. The caller must not modify the summary.
func (c *summaryCache) summary(n *pb.Notification) *runsData {
	key := summaryKey{n.Job.Id, n.Index}
	c.mu.Lock()
	compute := c.entries[key]
	if compute == nil {
		if len(c.order) == maxCachedSummaries {
			delete(c.entries, c.order[0])
			c.order = c.order[1:]
		}
		compute = sync.OnceValue(func() *runsData { return summarizeRuns(c.rank(key.jobID)) })
		c.entries[key] = compute
		c.order = append(c.order, key)
	}
	c.mu.Unlock()
	return compute()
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
