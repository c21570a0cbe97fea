package logscmd

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

const AllRanks = -1 // selects every task of a job

const logsLong = `Print the output of a job's tasks. The tasks' standard output goes to standard output, and their
standard error goes to standard error.

The output depends on the type of job:
  Multi-task job  Lines from all ranks are merged by time and prefixed with the rank.
  Service         Each line is prefixed with the replica number.
  Job with services
                  Lines from the services are prefixed with the service's name and the replica
                  number. With --rank or --attempt, only the job's own tasks are printed.
  Job array       The array's jobs are printed one after another, prefixed with the array index.
  Cron job        Only the latest run is printed.

With --follow, the command streams the logs until the job ends, and then exits with the job's exit
code. Streaming continues across job restarts and across node, agent and server failures. llmos
reports job restarts and failures on standard error.

Without --follow, a progress bar in the logs appears as a single line in its last state.

On a terminal, llmos keeps colors and progress bars but removes all other escape sequences, even
with --raw. Output to a pipe or file is not filtered.

With -o json, each log line is a JSON object. Some JSON log lines contain a cursor, which marks a
position in the log. Pass a cursor to --cursor to continue reading from that position.`

// LogsCommand returns the command llmos logs.
func LogsCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var cursor string
	var raw, failed bool
	var times logTimeFlags
	req := &pb.ReadLogsRequest{}
	cmd := &cobra.Command{
		Use: "logs JOB", Short: "Print a job's logs", Args: clibase.RequireArgCount(1, 1, "the ID or name of one job"), Long: logsLong,
		Example: "  llmos logs train-1\n  llmos logs -f --rank 0 train-1\n  llmos logs --tail 20 train\n  llmos logs --failed sweep\n  llmos logs -t --since 10m train\n  llmos logs -o json --cursor 1.5120.4800 train-1",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case req.Rank < AllRanks:
				return clibase.InvalidInputf("invalid --rank %d: must be -1 or greater", req.Rank).
					Hint("ranks start at 0; use -1 for all ranks")
			case req.TailLines < 0:
				return clibase.InvalidInputf("invalid --tail %d: must not be negative", req.TailLines)
			}
			req.JobId = args[0]
			if err := logview.ParseCursor(cursor, req); err != nil {
				return err
			}
			b, err := *a, error(nil)
			if b.LogTimes, err = times.parseTimeOptions(a.Now(), a.Location); err != nil {
				return err
			}
			req.SinceMs = b.LogTimes.SinceMS
			return runLogs(&b, cmd, &c, req, f.JSON, raw, failed)
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	flags := cmd.Flags()
	flags.BoolVarP(&req.Follow, "follow", "f", false, "stream the logs until the job ends, and exit with the job's exit code")
	flags.Int32Var(&req.Rank, "rank", AllRanks, "show only the logs of rank `N`; the value -1 shows all ranks")
	flags.Int64Var(&req.TailLines, "tail", 0, "show only the last `N` lines (default: all lines)")
	times.addFlags(flags)
	flags.BoolVar(&failed, "failed", false, "for a job array, show only the logs of jobs that ended without succeeding")
	flags.Uint64Var(&req.Epoch, "attempt", 0, "show the logs of attempt `N`, where each restart of the job is a new attempt (default: the latest attempt)")
	flags.BoolVar(&raw, "raw", false, "print one rank's output byte for byte, including every progress bar update")
	flags.StringVar(&cursor, "cursor", "", "continue reading the logs from a `CURSOR` that an earlier \"llmos logs -o json\" printed")
	return cmd
}

func runLogs(a *clibase.App, cmd *cobra.Command, c *clibase.ConnectionFlags, req *pb.ReadLogsRequest, asJSON, raw, failed bool) error {
	s, err := a.OpenSession(cmd.Context(), c)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	ctx := cmd.Context()
	if req.Follow {
		a.FollowOutput(ctx, true)
	}
	callCtx, cancel := context.WithTimeout(ctx, c.Timeout)
	view, err := s.FindJob(callCtx, req.JobId)
	cancel()
	if err != nil {
		return s.DiagnoseError(err)
	}
	if view, err = resolveLatestCronRun(ctx, a, s, view, req.Follow); err != nil || view == nil {
		return err
	}
	_, tasks := jobview.CountJobTasks(view)
	array := view.GetJob().GetSpec().GetArray()
	switch {
	case failed && array == nil:
		return clibase.InvalidInputf("--failed applies only to job arrays, and %s is not a job array", view.GetJob().GetId()).
			Hint("omit --failed")
	case jobview.IsService(view.GetJob()):
		return printServiceLogs(ctx, a, s, view, req, asJSON)
	case asJSON && array != nil:
		id := view.GetJob().GetId()
		return clibase.InvalidInputf("-o json prints the logs of a single job, but %s is a job array", id).Hint("to print the logs of one array job, run: llmos logs -o json %s_%d", id, indices.Of(array).Min())
	}
	if raw && (tasks > 1 && req.Rank == AllRanks || asJSON || a.LogTimes.Enabled()) {
		return clibase.InvalidInputf("--raw prints the unmodified output of a single rank, and cannot be used with several ranks, -o json, --since or --timestamps").Hint("select one rank and omit the other flags, as in: --rank 0 --raw")
	}
	if int(req.Rank) >= tasks {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "%s has no rank %d: its ranks are 0 to %d", view.GetJob().GetId(), req.Rank, tasks-1)
	}
	req.JobId = view.GetJob().GetId()
	if view.Job.Epoch == 0 && !asJSON && !raw { // after the start, only the job's own output is of interest
		PrintBuildLogs(ctx, a, s, view.Job.Spec, req)
	}
	if array != nil {
		err = printArrayLogs(ctx, a, s, view.Job, req, failed)
	} else if len(view.ServiceIds) > 0 && req.Rank == AllRanks && req.Epoch == 0 && len(req.Offsets) == 0 && !asJSON && !raw {
		err = printRunLogs(ctx, a, s, view, req)
	} else {
		err = printLogsOrExplainEmpty(ctx, a, s, view.Job, req, req.Rank == AllRanks && tasks > 1, asJSON, raw)
	}
	switch {
	case err != nil && ctx.Err() != nil && req.Follow:
		return clibase.ExitStatus(clibase.ExitInterrupted)
	case err != nil:
		return s.DiagnoseError(err)
	case !req.Follow:
		return nil
	}
	callCtx, cancel = context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	if view, err = s.GetJob(callCtx, &pb.GetJobRequest{JobId: req.JobId}); err != nil {
		return s.DiagnoseError(err)
	}
	if code := jobview.JobExitCode(view.GetJob()); code != clibase.ExitOK {
		a.Eprintf("llmos: %s %s: %s\n", req.JobId, clibase.EnumDisplayName(view.GetJob().GetState().String(), "JOB_STATE_"),
			view.GetJob().GetReason())
		return clibase.ExitStatus(code)
	}
	return nil
}

// printLogsOrExplainEmpty prints a job's logs, or explains why the logs are empty.
func printLogsOrExplainEmpty(ctx context.Context, a *clibase.App, s *clibase.Session, job *pb.Job, req *pb.ReadLogsRequest, labels, asJSON,
	raw bool) error {
	first := req.Epoch == 0 && len(req.Offsets) == 0 && job.GetEpoch() == 0
	if req.Follow && first && job.GetState() == pb.JobState_JOB_STATE_PENDING {
		explainEmptyLog(ctx, a, s, job, AllRanks)
	}
	nothing, err := printJobLogs(ctx, a, s, req, labels, asJSON, raw)
	if err == nil && nothing && !req.Follow && len(req.Offsets) == 0 {
		explainEmptyLog(ctx, a, s, job, req.Rank)
	}
	return err
}

// printJobLogs prints a job's logs and reports whether the logs were empty.
func printJobLogs(ctx context.Context, a *clibase.App, s *clibase.Session, req *pb.ReadLogsRequest, labels, asJSON,
	raw bool) (nothing bool, err error) {
	var p logPrinter = logview.NewJSONPrinter(a.Out, a.Now, req)
	if !asJSON {
		v := NewLogView(a, labels, req.Follow, raw)
		if req.Follow {
			defer v.StartAutoRefresh()()
		}
		p = v
	}
	nothing = true
	err = s.ReadLogs(ctx, req, func(c *pb.LogChunk) error {
		nothing = nothing && len(c.Data) == 0 && c.Note == ""
		return p.Print("", c)
	})
	if closed := p.Close(); err == nil {
		err = closed
	}
	return nothing, err
}

// logPrinter prints a log one chunk at a time.
type logPrinter interface {
	Print(replica string, c *pb.LogChunk) error
	Close() error
}

// NewLogView returns a text printer that writes the tasks' standard output and standard error to
// the corresponding streams of the CLI.
func NewLogView(a *clibase.App, labels, live, raw bool) *logview.TextPrinter {
	return logview.NewTextPrinter(logview.Options{Out: a.Out, Err: a.ErrOut, OutTTY: a.OutTTY, ErrTTY: a.ErrTTY, Columns: a.TerminalWidth,
		Color: a.Getenv("NO_COLOR") == "" && a.Getenv("TERM") != "dumb", Labels: labels, Live: live, Raw: raw, Times: a.LogTimes, EditMessage: a.AddClusterFlags})
}

// areTasksUnstarted reports whether the selected tasks of a job's attempt all wait to start.
func areTasksUnstarted(ctx context.Context, s *clibase.Session, job *pb.Job, rank int32) (unstarted bool) {
	view, _ := s.GetJob(ctx, &pb.GetJobRequest{JobId: job.GetId()}) // an error leaves no tasks
	for _, t := range view.GetTasks() {
		if t.Epoch != job.GetEpoch() || rank != AllRanks && t.Rank != rank {
			continue
		}
		if unstarted = t.State == pb.TaskState_TASK_STATE_ASSIGNED; !unstarted {
			break
		}
	}
	return unstarted
}

// explainEmptyLog prints why a job has no output.
func explainEmptyLog(ctx context.Context, a *clibase.App, s *clibase.Session, job *pb.Job, rank int32) {
	who := job.GetId()
	if rank != AllRanks {
		who = fmt.Sprintf("rank %d of %s", rank, who)
	}
	switch state := job.GetState(); {
	case state == pb.JobState_JOB_STATE_PENDING, state == pb.JobState_JOB_STATE_RUNNING && areTasksUnstarted(ctx, s, job, rank):
		x, err := s.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: job.GetId()})
		why := x.GetReason()
		if err != nil || why == "" {
			why = cmp.Or(job.GetReason(), "waiting to be scheduled")
		}
		a.Eprintf("llmos: %s has not started: %s\n", who, clibase.SanitizeLine(why))
	case !client.Finished(state):
		a.Eprintf("llmos: %s is running but has printed no output yet; the program may be buffering its output (for Python, use python -u)\n", who)
	case state == pb.JobState_JOB_STATE_SUCCEEDED:
		a.Eprintf("llmos: %s succeeded and printed no output\n", who)
	default:
		a.Eprintf("llmos: %s printed no output (%s: %s)\n", who, clibase.EnumDisplayName(state.String(), "JOB_STATE_"), clibase.SanitizeLine(cmp.Or(job.GetReason(), "no reason was recorded")))
	}
}
