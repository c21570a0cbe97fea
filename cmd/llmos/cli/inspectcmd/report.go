package inspectcmd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/display"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file implements `llmos report`, which shows how a training job spent its time. The servers
// compute the breakdown, and the CLI formats it.

const reportLong = `Show how a training job spent the time during which its GPUs were allocated. The report separates
useful training steps from overhead, such as startup, checkpointing, stalls and steps that were
repeated after a failure. The breakdown excludes the time that the job was pending.

The report requires tasks to report their training steps. A task can print lines such as
"@llmos step=120" to standard output, or use the llmos Python SDK or its framework callbacks.`

// reportPartDescriptions describes the time categories of a report, in display order.
var reportPartDescriptions = []struct{ part, means string }{
	{"steps", "useful training steps"},
	{"again", "steps that were lost and had to be repeated"},
	{"saving", "extra step time spent writing checkpoints"},
	{"standing", "stalled, with no new step for much longer than usual"},
	{"preparing", "downloading files, images and the checkpoint"},
	{"starting", "program startup before the first step"},
	{"noticing", "failure detection, from the last step until a rank exited"},
	{"stopping", "waiting for the remaining ranks to exit"},
	{"unknown", "the tasks reported no steps, or their logs are gone"},
}

// ReportCommand returns the `llmos report` command.
func ReportCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "report JOB", Short: "Break down a job's run time into training and overhead", Args: clibase.RequireArgCount(1, 1, "the ID or name of one job"), Long: reportLong,
		Example: "  llmos report train-1\n  llmos report -o json train"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			r, err := s.GetReport(ctx, &pb.GetReportRequest{JobId: args[0]})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, r, func() {
				view, _ := s.GetJob(ctx, &pb.GetJobRequest{JobId: r.JobId}) // the report is useful without the job and its events
				writeJobReport(a.MessageOut(), view.GetJob(), r)
				writeStallEvents(a.MessageOut(), view.GetEvents(), a.Location)
			})
		})
	}
	return cmd
}

// writeJobReport writes a report as text.
func writeJobReport(w io.Writer, job *pb.Job, r *pb.JobReport) {
	if r.HeldMs == 0 {
		fmt.Fprintf(w, "%s has not been allocated any resources yet\n", r.JobId)
		return
	}
	verb := "used"
	if r.EndedMs == 0 {
		verb = "has used"
	}
	fmt.Fprintf(w, "%s %s %s for %s, in %s", r.JobId, verb, formatHeldResources(r), formatReportDuration(r.HeldMs), humanize.Plural(int64(r.Attempts), "attempt"))
	if r.WaitedMs > 0 {
		fmt.Fprintf(w, ", and was pending for %s between attempts", formatReportDuration(r.WaitedMs))
	}
	parts := map[string]*pb.TimePart{}
	for _, part := range r.Parts {
		parts[part.Name] = part
	}
	if steps := parts["steps"]; steps != nil {
		fmt.Fprintf(w, ".\n%s of that time was spent on useful training steps.\n\n", formatSharePercent(steps.Share))
	} else {
		fmt.Fprint(w, ".\n\n")
	}
	rows := [][]string{{"PART", "TIME", "SHARE", "MEANS"}}
	for _, m := range reportPartDescriptions {
		if part := parts[m.part]; part != nil {
			rows = append(rows, []string{m.part, formatReportDuration(part.Ms), formatSharePercent(part.Share), m.means})
		}
	}
	fmt.Fprint(w, renderReportTable(rows, 1, 2))
	if parts["unknown"] != nil && parts["steps"] == nil {
		fmt.Fprint(w, "\nTo report training steps, print lines such as \"@llmos step=120\" from the task.\n")
	}
	if len(r.Losses) > 0 {
		fmt.Fprintf(w, "\nTime lost each time an attempt ended, until the next new step:\n\n%s", renderReportTable(attemptLossRows(job, r), 0, 1))
	}
	if r.LossesLeftOut > 0 {
		fmt.Fprintf(w, "and %d more with less time lost\n", r.LossesLeftOut)
	}
}

// writeStallEvents lists the events that delayed the job without ending an attempt. Only events
// that the server still retains are listed.
func writeStallEvents(w io.Writer, events []*pb.Event, zone *time.Location) {
	heading := "\nOther events that delayed the job:\n\n"
	for _, e := range events {
		if e.Kind == "task.stalled" || e.Kind == "task.slow" || e.Kind == "lease.lapsed" {
			fmt.Fprintf(w, "%s%s  %s\n", heading, time.UnixMilli(e.TimeMs).In(zone).Format(time.DateTime), e.Message)
			heading = ""
		}
	}
}

func attemptLossRows(job *pb.Job, r *pb.JobReport) [][]string {
	rows := [][]string{{"ATTEMPT", "COST", "NODE", "WHY", "OF THAT"}}
	for _, loss := range r.Losses {
		var parts []string
		for _, part := range loss.Parts {
			parts = append(parts, part.Name+" "+formatReportDuration(part.Ms))
		}
		node := loss.Node
		if node == "" {
			node = "-"
		}
		rows = append(rows, []string{fmt.Sprint(compat.AttemptNumber(job, loss.Epoch)), formatReportDuration(loss.Ms), node, loss.Cause, strings.Join(parts, ", ")})
	}
	return rows
}

func renderReportTable(rows [][]string, numbers ...int) string {
	right := map[int]bool{}
	for _, column := range numbers {
		right[column] = true
	}
	return display.Table{Rows: len(rows), Columns: len(rows[0]), Text: func(row, column int) string { return rows[row][column] },
		Colorize: func(_, _ int, text string) string { return text }, RightAligned: right}.Render(0)
}

func formatHeldResources(r *pb.JobReport) string {
	if r.Devices {
		return humanize.Plural(r.Widest, "GPU")
	}
	return "resources for " + humanize.Plural(r.Widest, "task")
}

func formatSharePercent(of float64) string { return fmt.Sprintf("%.1f%%", 100*of) }

// formatReportDuration formats milliseconds using at most two units.
func formatReportDuration(ms int64) string {
	const day = 24 * time.Hour
	switch d := time.Duration(ms) * time.Millisecond; {
	case d < 10*time.Second:
		return fmt.Sprintf("%.2fs", d.Seconds())
	case d < time.Minute:
		return fmt.Sprintf("%.0fs", d.Seconds())
	case d < time.Hour:
		return fmt.Sprintf("%dm %ds", d/time.Minute, d%time.Minute/time.Second)
	case d < day:
		return fmt.Sprintf("%dh %dm", d/time.Hour, d%time.Hour/time.Minute)
	default:
		return fmt.Sprintf("%dd %dh", d/day, d%day/time.Hour)
	}
}
