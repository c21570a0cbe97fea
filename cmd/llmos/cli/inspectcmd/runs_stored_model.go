package inspectcmd

import (
	"fmt"
	"slices"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// describeBestStoredModel returns a line about the run with the best stored model, or "" if that run is
// also the best run of the ranking. jobs are the jobs that the user named. Only an array selects one
// of its runs, so other jobs get no line.
func describeBestStoredModel(ranking *pb.ListRunsResponse, jobs []*pb.Job) string {
	i := slices.IndexFunc(jobs, func(job *pb.Job) bool { return job.GetSpec().GetArray() != nil })
	if i < 0 || ranking.BestJobId == "" {
		return ""
	}
	sweep := jobs[i]
	best, value := runmetrics.BestStoredRun(ranking, sweep.Spec.Array.StoredModel)
	if best == nil {
		return fmt.Sprintf("No best stored model: the stored model of every run lacks a finite value for %s.", ranking.Metric)
	}
	if best.JobId == ranking.BestJobId {
		return ""
	}
	line := fmt.Sprintf("Best stored model: %s (%s %s), because %s did not store a model with a better value.",
		best.JobId, ranking.Metric, clibase.FormatMetricValue(value), ranking.BestJobId)
	if sweep.BestRun.GetJobId() == best.JobId {
		line += fmt.Sprintf(" The sweep's tags and dependent jobs use %s.", best.JobId)
	}
	return line
}
