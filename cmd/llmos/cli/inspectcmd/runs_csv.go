package inspectcmd

import (
	"bytes"
	"encoding/csv"
	"strconv"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/server/usagereport"
)

// formatRunsCSV returns one row for each run. Users choose the names of parameters and metrics, so
// those columns have a prefix that keeps all column names distinct.
func formatRunsCSV(resp *pb.ListRunsResponse) []byte {
	header := []string{"id", "state"}
	for _, name := range resp.ParameterNames {
		header = append(header, "param."+name)
	}
	header = append(header, "metric", "best", "last")
	for _, name := range resp.MetricNames {
		header = append(header, "last."+name, "min."+name, "max."+name)
	}
	rows := [][]string{append(header, "note")}
	for _, run := range resp.Runs {
		rows = append(rows, runCSVRow(resp, run))
	}
	var text bytes.Buffer
	_ = csv.NewWriter(&text).WriteAll(rows) // writing to a buffer cannot fail
	return text.Bytes()
}

func runCSVRow(resp *pb.ListRunsResponse, run *pb.Run) []string {
	exact := func(v float64) string { return strconv.FormatFloat(v, 'g', -1, 64) }
	row := []string{run.JobId, runStateName(run)}
	for _, name := range resp.ParameterNames {
		row = append(row, run.Parameters[name])
	}
	ranked := runmetrics.Find(run.Metrics, resp.Metric)
	row = append(row, resp.Metric, bestValue(ranked, resp.Goal, exact), lastValue(ranked, exact))
	for _, name := range resp.MetricNames {
		m := runmetrics.Find(run.Metrics, name)
		row = append(row, lastValue(m, exact), bestValue(m, pb.MetricGoal_METRIC_GOAL_MIN, exact), bestValue(m, pb.MetricGoal_METRIC_GOAL_MAX, exact))
	}
	row = append(row, runNote(resp, run))
	for i := range row {
		row[i] = usagereport.EscapeFormula(row[i])
	}
	return row
}
