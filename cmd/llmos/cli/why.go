package cli

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

const (
	maxWhyEvents   = 20       // most recent events shown by `why -v`
	whyLogLines    = 12       // last lines of the failed rank's log
	maxWhyLogBytes = 64 << 10 // limits those lines, which can be very long

	whyLogTimeout = 3 * time.Second // the node with the log may be unreachable
)

func (a *app) whyCommand() *cobra.Command {
	var c connectionFlags
	var f outputFormat
	var verbose bool
	cmd := &cobra.Command{
		Use: "why JOB", Short: "Explain why a job is pending, running or finished", Args: requireArgCount(1, 1, "the ID or name of one job"),
		Long: `Explain why a job is in its current state.

For a pending job, the command shows the main reason, the expected start time, and the changes that
would let the job start sooner. For a failed job, the command shows the last lines of the log of the
rank that failed. Use -v to show all reasons and the job's recent events.`,
		Example: "  llmos why train-1\n  llmos why -v train-1",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				answer, err := s.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: args[0]})
				if err != nil {
					return err
				}
				return a.printResult(&f, answer, func() {
					a.showExplanation(answer, verbose)
					if answer.State == pb.JobState_JOB_STATE_FAILED {
						a.showFailedRankLog(ctx, s, answer.JobId)
					}
				})
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "show all reasons and the job's recent events")
	return cmd
}

func (a *app) showExplanation(e *pb.Explanation, verbose bool) {
	t := a.stdoutColorizer()
	state := enumDisplayName(e.State.String(), "JOB_STATE_")
	verb := " is "
	if e.State == pb.JobState_JOB_STATE_SUCCEEDED || e.State == pb.JobState_JOB_STATE_FAILED { // these states read as verbs: "train-1 failed"
		verb = " "
	}
	a.printf("%s%s%s", t.colorize(styleBold, e.JobId), verb, t.colorize(stateColor(state), state))
	if e.Reason != "" && e.State == pb.JobState_JOB_STATE_CANCELLED { // the user who stopped the job wrote the reason
		a.printData(": %s", sanitizeLine(e.Reason))
	} else if e.Reason != "" {
		a.printf(": %s", sanitizeLine(e.Reason))
	}
	a.printf("\n")
	a.showStartEstimate(e)
	if refused := lastRejectedCheckpoint(e.Events); refused != nil && !verbose {
		a.printf("%s\n", sanitizeLine(refused.Message))
	}
	for _, warning := range e.CheckpointWarnings {
		a.printf("warning: %s\n", sanitizeLine(warning))
	}
	if !verbose {
		if len(e.Details)+len(e.Events) > 0 {
			a.eprintf("%s\n", a.stderrColorizer().colorize(styleFaint, "for details, run: llmos why -v "+e.JobId))
		}
		return
	}
	a.showExplanationDetails(e)
	if len(e.Events) == 0 {
		return
	}
	a.printf("\n")
	for _, ev := range e.Events[max(len(e.Events)-maxWhyEvents, 0):] {
		at := time.UnixMilli(ev.TimeMs).In(a.location).Format(time.TimeOnly)
		a.printf("  %s  %s\n", t.colorize(styleFaint, at), sanitizeLine(cmp.Or(ev.Message, ev.Kind)))
	}
}

// showFailedRankLog prints the end of the log of the rank that caused a job to fail. It prints
// nothing if the log is empty or unavailable, or if the job has no tasks of its own.
func (a *app) showFailedRankLog(ctx context.Context, s *session, jobID string) {
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: jobID})
	if err != nil || len(view.Tasks) == 0 {
		return
	}
	var rank int32
	if i := slices.IndexFunc(view.Tasks, func(t *pb.Task) bool { return t.Id == view.GetAttempt().GetCauseTask() }); i >= 0 {
		rank = view.Tasks[i].Rank
	}
	ctx, cancel := context.WithTimeout(ctx, whyLogTimeout)
	defer cancel()
	var text bytes.Buffer
	p := logview.NewTextPrinter(logview.Options{Out: &text, Err: &text, Columns: a.terminalWidth})
	// Whatever arrived before an error is still worth showing.
	_ = s.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: jobID, Rank: rank, TailLines: whyLogLines}, func(c *pb.LogChunk) error {
		text.Next(max(text.Len()-maxWhyLogBytes, 0))
		return p.Print("", c)
	})
	if p.Close() != nil || text.Len() == 0 {
		return
	}
	a.printf("\n%s\n", a.stdoutColorizer().colorize(styleFaint, fmt.Sprintf("end of the log of rank %d:", rank)))
	for line := range strings.Lines(text.String()) {
		a.printData("  %s\n", sanitizeLine(strings.TrimSuffix(line, "\n")))
	}
}

// lastRejectedCheckpoint returns the event of the latest rejected checkpoint. It returns nil if
// there is no such event or a later checkpoint was saved.
func lastRejectedCheckpoint(events []*pb.Event) (refused *pb.Event) {
	for _, e := range events {
		switch e.Kind {
		case "checkpoint.refused":
			refused = e
		case "checkpoint.saved":
			refused = nil
		}
	}
	return refused
}

// showStartEstimate prints the changes that would let a job start now, the job's queue position and
// expected start time, and the suggested remedy.
func (a *app) showStartEstimate(e *pb.Explanation) {
	t := a.stdoutColorizer()
	if len(e.GetWouldStart()) > 0 {
		a.printf("%s %s\n", t.colorize(styleFaint, "could start now:"), sanitizeLine(strings.Join(e.WouldStart, "; or ")))
	}
	if n := e.GetPosition(); n > 0 {
		a.printf("%s %d\n", t.colorize(styleFaint, "position in the queue:"), n)
	}
	if ms := e.GetExpectedStartMs(); ms > 0 {
		label := "expected start:"
		if e.GetState() == pb.JobState_JOB_STATE_SCHEDULED {
			label = "next run:"
		}
		a.printf("%s %s\n", t.colorize(styleFaint, label), a.formatFutureTime(ms))
	}
	if e.GetRemedy() != "" {
		a.printf("%s %s\n", t.colorize(styleFaint, "next step:"), sanitizeLine(e.Remedy))
	}
}

func (a *app) showExplanationDetails(e *pb.Explanation) {
	for _, d := range e.GetDetails() {
		a.printf("  - %s\n", sanitizeLine(d))
	}
}
