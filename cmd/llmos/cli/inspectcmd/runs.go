package inspectcmd

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/server/jobspec"
)

const (
	maxComparedJobs     = 100 // the server's limit
	maxExtraMetrics     = 6   // columns for metrics other than the ranking metric
	maxParameterColumns = 24  // width of a parameter value on a terminal
)

// RunsCommand returns the command llmos runs.
func RunsCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "runs JOB...", Short: "Compare the runs of a sweep, or other jobs, by their metrics", Args: clibase.RequireArgCount(1, maxComparedJobs, "1 to 100 jobs"),
		Long: `List runs with their parameters and metrics, best run first. A sweep or job array stands for all of
its jobs. A job reports metrics with llmos.report() or with "@llmos" lines.

The runs are ranked by the best value that the metric has had. A run that diverged, failed or was
cancelled follows the other runs, and is never the best run. The table shows the last value of
further metrics that fit. CSV and JSON include the last, lowest and highest value of every metric.

A sweep selects its output by the value that belongs to each run's stored model, which is usually the
last value. If that value selects another run, a line after the table names that run. With CSV and
JSON, the line goes to standard error.

A rerun from "llmos run --again" contains only the repeated runs. To compare all runs, name both the
original sweep and the rerun.`,
		Example: "  llmos runs sweep\n  llmos runs --metric accuracy --goal max train-1 train-2\n  llmos runs -o csv sweep > runs.csv"}
	var c clibase.ConnectionFlags
	var goal string
	output, req := clibase.OutputFormat{HasCSV: true}, &pb.ListRunsRequest{}
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVar(&req.Metric, "metric", "", "rank the runs by the metric `NAME` (default: the sweep's metric, else a validation loss, else the loss)")
	cmd.Flags().StringVar(&goal, "goal", "", "rank the runs by this `GOAL`: min or max (default: the sweep's goal, else derived from the metric's name)")
	cmd.RunE = func(_ *cobra.Command, args []string) (err error) {
		if cmd.Flags().Changed("goal") {
			if req.Goal, err = jobspec.ParseGoal(goal); err != nil {
				return err
			}
		}
		req.JobIds = args
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := s.ListRuns(ctx, req)
			if err != nil {
				return err
			}
			if req.Metric != "" && len(resp.MetricNames) > 0 && !slices.ContainsFunc(resp.Runs, func(r *pb.Run) bool { return runmetrics.Find(r.Metrics, resp.Metric) != nil }) {
				return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no run has reported the metric %s", fault.Quoted(req.Metric)).Hint("the reported metrics are %s", strings.Join(resp.MetricNames, ", "))
			}
			jobs := findNamedJobs(ctx, s, args)
			defer notePartialReruns(ctx, a, s, jobs) // the note follows the table
			storedModel := clibase.SanitizeLine(describeBestStoredModel(resp, jobs))
			if storedModel != "" && (output.CSV || output.JSON) {
				defer a.Eprintf("%s\n", storedModel)
			}
			if output.CSV {
				a.PrintData("%s", formatRunsCSV(resp))
				return nil
			}
			return a.PrintResult(&output, resp, func() {
				showRuns(a, resp)
				if storedModel != "" {
					a.PrintData("%s\n", storedModel)
				}
			})
		})
	}
	return cmd
}

func showRuns(a *clibase.App, resp *pb.ListRunsResponse) {
	t := &clibase.Table{Header: slices.Concat([]string{"ID", "STATE"}, resp.ParameterNames)}
	if resp.Metric != "" {
		t.Header = append(t.Header, "BEST "+resp.Metric, "LAST "+resp.Metric)
	}
	extra := slices.DeleteFunc(slices.Clone(resp.MetricNames), func(name string) bool { return name == resp.Metric })
	extra = extra[:min(len(extra), maxExtraMetrics)]
	for _, name := range extra {
		t.OptionalColumns = slices.Insert(t.OptionalColumns, 0, len(t.Header))
		t.Header = append(t.Header, name)
	}
	t.Header = append(t.Header, "NOTE")
	for _, run := range resp.Runs {
		t.AddRow(runCells(a, resp, run, extra)...)
	}
	a.PrintTable(t)
	a.PrintData("%s\n", clibase.SanitizeLine(describeBestRun(resp)))
}

func runCells(a *clibase.App, resp *pb.ListRunsResponse, run *pb.Run, extraMetrics []string) []clibase.TableCell {
	state := runStateName(run)
	cells := []clibase.TableCell{clibase.PlainCell(run.JobId), {Text: state, Color: clibase.StateColor(state)}}
	for _, name := range resp.ParameterNames {
		value, isSet := run.Parameters[name]
		if !isSet {
			value = "-"
		} else if a.OutTTY {
			value = clibase.TruncateText(value, maxParameterColumns)
		}
		cells = append(cells, clibase.PlainCell(value))
	}
	if resp.Metric != "" {
		m := runmetrics.Find(run.Metrics, resp.Metric)
		cells = append(cells, clibase.PlainCell(cmp.Or(bestValue(m, resp.Goal, clibase.FormatMetricValue), "-")), clibase.PlainCell(cmp.Or(lastValue(m, clibase.FormatMetricValue), "-")))
	}
	for _, name := range extraMetrics {
		cells = append(cells, clibase.PlainCell(cmp.Or(lastValue(runmetrics.Find(run.Metrics, name), clibase.FormatMetricValue), "-")))
	}
	if run.JobId == resp.BestJobId {
		return append(cells, clibase.TableCell{Text: runNote(resp, run), Color: clibase.ColorGreen})
	}
	return append(cells, clibase.TableCell{Text: runNote(resp, run), Color: clibase.ColorYellow})
}

func runStateName(run *pb.Run) string {
	return clibase.EnumDisplayName(run.State.String(), "JOB_STATE_")
}

// runNote marks the best run, and a run that has a problem or did not succeed.
func runNote(resp *pb.ListRunsResponse, run *pb.Run) string {
	switch {
	case run.JobId == resp.BestJobId:
		return "best"
	case run.Problem != nil:
		return run.Problem.Text
	}
	return run.Reason
}

// bestValue returns the best finite value of m, which may be nil. It returns "" if there is none.
func bestValue(m *pb.Metric, goal pb.MetricGoal, format func(float64) string) string {
	switch {
	case m.GetCount() == 0:
		return ""
	case goal == pb.MetricGoal_METRIC_GOAL_MAX:
		return format(m.Max)
	}
	return format(m.Min)
}

// lastValue returns the latest value of m, which may be nil. It returns "" if there is none.
func lastValue(m *pb.Metric, format func(float64) string) string {
	if m.GetCount() == 0 || m.NonFinite != "" {
		return m.GetNonFinite()
	}
	return format(m.Last)
}

// describeBestRun returns the line that follows the table.
func describeBestRun(resp *pb.ListRunsResponse) string {
	i := slices.IndexFunc(resp.Runs, func(run *pb.Run) bool { return run.JobId == resp.BestJobId })
	switch {
	case len(resp.MetricNames) == 0:
		return "No run has reported a metric. Report metrics with llmos.report(step=STEP, loss=LOSS)."
	case i < 0:
		return "No best run: every run diverged, failed, was cancelled or has not reported " + resp.Metric + "."
	}
	best := resp.Runs[i]
	metric := runmetrics.Find(best.Metrics, resp.Metric)
	extreme, step := "lowest", metric.GetMinStep()
	if resp.Goal == pb.MetricGoal_METRIC_GOAL_MAX {
		extreme, step = "highest", metric.GetMaxStep()
	}
	score := bestValue(metric, resp.Goal, clibase.FormatMetricValue)
	if strings.HasPrefix(resp.Metric, runmetrics.EvaluationPrefix) { // the step identifies the checkpoint
		score += " at step " + strconv.FormatInt(step, 10)
	}
	words := []string{"Best run:", best.JobId, "(" + extreme, resp.Metric, score + ")"}
	if len(best.Parameters) > 0 {
		words = append(words, "with")
	}
	for _, name := range resp.ParameterNames {
		value, isSet := best.Parameters[name]
		if value == "" || strings.ContainsFunc(value, unicode.IsSpace) {
			value = strconv.Quote(value)
		}
		if isSet {
			words = append(words, name+"="+value)
		}
	}
	return strings.Join(words, " ")
}
