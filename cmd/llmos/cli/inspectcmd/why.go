package inspectcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/datacmd"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobreport"
)

const (
	maxWhyEvents    = 20 // most recent events shown by `why -v`
	maxWhyIndexText = 60 // bytes of a list of array indices
	maxWhySites     = 8  // sites shown without -v
)

// WhyCommand returns the command llmos why.
func WhyCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var verbose bool
	cmd := &cobra.Command{
		Use: "why JOB", Short: "Explain why a job is pending, running or finished",
		Args: clibase.RequireArgCount(1, 1, "the ID or name of one job"),
		Long: `Explain why a job is in its current state.

For a pending job, the command shows the main reason, the expected start time, and the changes that
would let the job start sooner. For a failed job, the command shows the last lines of the log of the
rank that failed. For a job array, the command groups the failed indices by their error. For a
running job, the command reports a loss that is not finite and ranks that make no progress. For a
job that trains across sites, the command shows the last round and the status of each site.

Use -v to show all reasons and the job's recent events.`,
		Example: "  llmos why train-1\n  llmos why -v train-1",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				answer, err := s.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: args[0], Logs: true})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, answer, func() {
					ShowExplanation(a, answer, verbose)
					showFailures(a, answer.Failures, verbose)
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "show all reasons and the job's recent events")
	return cmd
}

// ShowExplanation prints the output of llmos why.
func ShowExplanation(a *clibase.App, e *pb.Explanation, verbose bool) {
	t := a.StdoutColorizer()
	state := clibase.EnumDisplayName(e.State.String(), "JOB_STATE_")
	verb := " is "
	if e.State == pb.JobState_JOB_STATE_SUCCEEDED || e.State == pb.JobState_JOB_STATE_FAILED { // these states read as verbs: "train-1 failed"
		verb = " "
	}
	a.Printf("%s%s%s", t.Colorize(clibase.StyleBold, e.JobId), verb, t.Colorize(clibase.StateColor(state), state))
	if e.Reason != "" && e.State == pb.JobState_JOB_STATE_CANCELLED { // the user who stopped the job wrote the reason
		a.PrintData(": %s", clibase.SanitizeLine(e.Reason))
	} else if e.Reason != "" {
		a.Printf(": %s", clibase.SanitizeLine(e.Reason))
	}
	a.Printf("\n")
	for _, service := range e.Services {
		a.Printf("service %s: %s\n", service.JobId, clibase.SanitizeLine(service.Reason))
	}
	ShowStartEstimate(a, e)
	if refused := lastRejectedCheckpoint(e.Events); refused != nil && !verbose {
		a.Printf("%s\n", clibase.SanitizeLine(refused.Message))
	}
	datacmd.ShowCheckpointProtection(a, e.CheckpointProtection)
	showRounds(a, e, verbose)
	for _, pinned := range e.Images {
		name := clibase.SanitizeLine(pinned.Name)
		if pinned.Image != nil {
			a.Printf("image %s is pinned to %s\n", name, clibase.SanitizeLine(pinned.Image.Reference))
		}
		if pinned.ImportProblem != "" {
			problem := clibase.SanitizeLine(pinned.ImportProblem)
			a.Printf("image %s needs a container runtime, because its import failed: %s\n", name, problem)
		}
	}
	for _, network := range e.Network {
		a.Printf("network %s\n", clibase.SanitizeLine(network))
	}
	for _, warning := range slices.Concat(e.CheckpointWarnings, e.NetworkWarnings, e.Warnings) {
		a.Printf("warning: %s\n", clibase.SanitizeLine(warning))
	}
	if !verbose {
		if len(e.Details)+len(e.Events) > 0 {
			a.Eprintf("%s\n", a.StderrColorizer().Colorize(clibase.StyleFaint, "for details, run: llmos why -v "+e.JobId))
		}
		return
	}
	ShowExplanationDetails(a, e)
	if len(e.Events) == 0 {
		return
	}
	a.Printf("\n")
	for _, ev := range e.Events[max(len(e.Events)-maxWhyEvents, 0):] {
		at := time.UnixMilli(ev.TimeMs).In(a.Location).Format(time.TimeOnly)
		a.Printf("  %s  %s\n", t.Colorize(clibase.StyleFaint, at), clibase.SanitizeLine(cmp.Or(ev.Message, ev.Kind)))
	}
}

// showRounds prints the rounds of a job that trains across sites. The server lists the sites with a
// problem first.
func showRounds(a *clibase.App, e *pb.Explanation, verbose bool) {
	for _, line := range e.Rounds.GetSummary() {
		a.Printf("%s\n", clibase.SanitizeLine(line))
	}
	var sites []string
	for _, site := range e.Rounds.GetSites() {
		sites = append(sites, jobreport.DescribeSite(site))
	}
	if omitted := len(sites) - maxWhySites; omitted > 0 && !verbose {
		sites = append(sites[:maxWhySites], "and "+humanize.Plural(omitted, "more site"))
	}
	for _, site := range sites {
		a.Printf("%s\n", clibase.SanitizeLine(site))
	}
}

// showFailures prints the end of a failed job's log. For an array, it prints one error line for each
// cause, and the log of the most frequent cause. With verbose, it prints the log of every cause.
func showFailures(a *clibase.App, groups []*pb.FailureGroup, verbose bool) {
	faint := func(text string) string { return a.StdoutColorizer().Colorize(clibase.StyleFaint, text) }
	if len(groups) > 0 && groups[0].Indices != "" {
		a.Printf("\n%s\n", faint("failures by cause:"))
	}
	for _, g := range groups {
		if g.Indices == "" {
			continue
		}
		indices := g.Indices
		if len(indices) > maxWhyIndexText {
			indices = indices[:strings.LastIndexByte(indices[:maxWhyIndexText], ',')+1] + "..."
		}
		a.PrintData("  %s (%s %s): %s\n", humanize.Plural(g.Count, "job"), humanize.PluralForm(int(g.Count), "index", "indices"), indices, clibase.SanitizeLine(g.Reason))
		if g.ErrorLine != "" {
			a.PrintData("    %s\n", clibase.SanitizeLine(g.ErrorLine))
		}
	}
	for i, g := range groups {
		if len(g.Log) == 0 || i > 0 && !verbose {
			continue
		}
		title := fmt.Sprintf("end of the log of rank %d:", g.Rank)
		if g.Indices != "" {
			title = fmt.Sprintf("end of the log of %s:", g.JobId)
		}
		a.Printf("\n%s\n", faint(title))
		for _, line := range g.Log {
			a.PrintData("  %s\n", clibase.SanitizeLine(line))
		}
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

// ShowStartEstimate prints the changes that would let a job start now, the job's queue position and
// expected start time, and the suggested remedy.
func ShowStartEstimate(a *clibase.App, e *pb.Explanation) {
	t := a.StdoutColorizer()
	if len(e.GetWouldStart()) > 0 {
		a.Printf("%s %s\n", t.Colorize(clibase.StyleFaint, "could start now:"), clibase.SanitizeLine(strings.Join(e.WouldStart, "; or ")))
	}
	if n := e.GetPosition(); n > 0 {
		a.Printf("%s %d\n", t.Colorize(clibase.StyleFaint, "position in the queue:"), n)
	}
	if ms := e.GetExpectedStartMs(); ms > 0 {
		label := "expected start:"
		if e.GetState() == pb.JobState_JOB_STATE_SCHEDULED {
			label = "next run:"
		}
		a.Printf("%s %s\n", t.Colorize(clibase.StyleFaint, label), a.FormatFutureTime(ms))
	}
	if e.GetRemedy() != "" {
		a.Printf("%s %s\n", t.Colorize(clibase.StyleFaint, "next step:"), clibase.SanitizeLine(e.Remedy))
	}
}

// ShowExplanationDetails prints the lines of an explanation that follow its reason.
func ShowExplanationDetails(a *clibase.App, e *pb.Explanation) {
	for _, d := range e.GetDetails() {
		a.Printf("  - %s\n", clibase.SanitizeLine(d))
	}
}
