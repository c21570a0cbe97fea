package inspectcmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/simulate"
)

// HistoryCommand returns the command llmos history.
func HistoryCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "history", Short: "Export the history of finished jobs", Args: clibase.RequireArgCount(0, 0, "the subcommand export"),
		Long:    "Export the history of finished jobs. The servers keep finished jobs for up to one year.",
		Example: "  llmos history export > history.jsonl",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(historyExportCommand(a))
	return cmd
}

func historyExportCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	kind := "json"
	cmd := &cobra.Command{
		Use: "export", Short: "Print all finished jobs as JSON Lines or CSV", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Print the jobs that finished within the last year, oldest first. Timestamps are Unix time in
seconds.

You can replay the exported file with "llmos simulate --trace".`,
		Example: "  llmos history export > history.jsonl\n  llmos history export --format csv > history.csv",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if kind != "json" && kind != "csv" {
				return clibase.InvalidInputf("unknown format %q", kind).Hint("use json or csv").At("--format", 0)
			}
			return a.WithUntimedSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				found, out := false, simulate.NewHistoryWriter(a.Out, kind == "csv")
				err := forEachFinishedJobPage(ctx, s, c.Timeout, func(records []simulate.HistoryRecord) error {
					found = found || len(records) > 0
					return out.Write(records)
				})
				if err == nil && !found {
					a.Eprintf("no job has finished yet\n")
				}
				return err
			})
		},
	}
	c.AddFlags(cmd)
	cmd.Flags().StringVar(&kind, "format", kind, "print the jobs in this `FORMAT`: json (one object per line) or csv")
	return cmd
}

// forEachFinishedJobPage pages through all jobs and calls write with the finished jobs of each
// page. The timeout applies per page, because the history can span a year.
func forEachFinishedJobPage(ctx context.Context, s *clibase.Session, timeout time.Duration,
	write func([]simulate.HistoryRecord) error) error {
	req := &pb.ListJobsRequest{All: true}
	for page, err := range client.JobPages(ctx, s.ListJobsWithin(timeout), req) {
		if err != nil {
			return err
		}
		var records []simulate.HistoryRecord
		for _, v := range page.Jobs {
			if v.GetJob().GetFinishedMs() > 0 {
				records = append(records, jobToHistoryRecords(v.Job)...)
			}
		}
		if err := write(records); err != nil {
			return err
		}
	}
	return nil
}

// jobToHistoryRecords returns one record per role, because each role requests separate resources.
// It returns nil for the parent of an array or cron job, which runs no tasks.
func jobToHistoryRecords(j *pb.Job) []simulate.HistoryRecord {
	if j.GetSpec().GetArray() != nil || j.GetSpec().GetCron() != nil {
		return nil
	}
	seconds := func(ms int64) float64 { return float64(ms) / 1000 }
	var out []simulate.HistoryRecord
	for i, r := range j.GetSpec().GetRoles() {
		id := j.Id
		if i > 0 {
			id = fmt.Sprintf("%s/%s", j.Id, r.Name)
		}
		res := r.GetResources()
		model := res.GetGpuModel()
		if model == "" {
			model = strings.Join(res.GetGpuModels(), "|")
		}
		out = append(out, simulate.HistoryRecord{ID: id, User: j.User, Queue: jobQueueName(j), Submit: seconds(j.SubmittedMs), Start: seconds(j.StartedMs),
			End: seconds(j.FinishedMs), Run: seconds(j.RunMs), Tasks: int(r.Count), GPUs: int(res.GetGpus()), CPUMilli: res.GetCpuMilli(), MemoryBytes: res.GetMemoryBytes(),
			Share: int(res.GetGpuShareMilli()), Model: model, State: clibase.EnumDisplayName(j.State.String(), "JOB_STATE_"), Attempts: int(compat.AttemptCount(j))})
	}
	return out
}
