package runcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/inspectcmd"
	"llmos/cmd/llmos/cli/jobsubmit"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// PlanCommand returns the command llmos plan.
func PlanCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var spec jobsubmit.SpecFlags
	var listFiles bool
	cmd := &cobra.Command{
		Use: "plan (FILE | -- COMMAND [ARGUMENT...])", Short: "Preview how a job would be scheduled, without submitting it",
		Long: `Show what the scheduler would do if you submitted a job now. The job is not submitted.

If the job could start, the command shows the nodes that the job would use and the jobs that would
be preempted. If the job would be pending, the command shows the reason and the expected start time.
For a job with uploaded code, the command also shows the files, the dependency file and the Python version.

The command accepts the same job file and job flags as "llmos run".`,
		Example: "  llmos plan train.yaml\n  llmos plan -n 2 --gpus 8 -- torchrun train.py",
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() < 0 && len(args) > 1 {
				return clibase.InvalidInputf("llmos plan takes one job file, but got %d arguments", len(args)).Hint("plan one file at a time, as in: llmos plan %s", args[0])
			}
			return jobsubmit.ValidateRunArgs(a, cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := jobsubmit.LoadSubmission(a, cmd, &spec, args)
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				p := jobsubmit.NewJobPreparer(a, s, &spec, c.Timeout)
				p.DryRun = true
				p.ListsAllFiles = listFiles
				if err := p.PrepareJobs(ctx, b.Specs[0]); err != nil {
					return err
				}
				resp, err := s.PlanJob(ctx, &pb.PlanJobRequest{Spec: b.Specs[0]})
				if err != nil {
					return b.AddErrorLocation(err, 0)
				}
				return a.PrintResult(&f, resp, func() { ShowPlan(a, b.Specs[0], resp, p.Notes...) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().SortFlags = false
	cmd.SetUsageFunc(jobsubmit.PrintJobCommandUsage)
	cmd.Flags().BoolVar(&listFiles, "files", false, "list every file that would be uploaded, even if there are more than 40")
	spec.AddFlags(cmd.Flags())
	return cmd
}

// ShowPlan prints the output of llmos plan.
func ShowPlan(a *clibase.App, spec *pb.JobSpec, p *pb.PlanJobResponse, notes ...string) {
	t := a.StdoutColorizer()
	name := t.Colorize(clibase.StyleBold, cmp.Or(spec.GetName(), spec.GetGenerateName()))
	if which := indices.Of(spec.GetArray()); spec.GetArray().GetIndices() != "" {
		name = fmt.Sprintf("each of the %d array jobs (indices %s) of %s, considered alone,", which.Count(), which.Text(jobview.MaxShownIndexRanges), name)
	} else if len(which) > 0 {
		name = fmt.Sprintf("each of the %d array jobs of %s, considered alone,", which.Count(), name)
	}
	if p.GetNextCopyMs() > 0 {
		a.Printf("%s would start its first run: %s\n", name, a.FormatFutureTime(p.NextCopyMs))
		name = "if due now, the run"
	}
	if !p.StartsNow {
		a.Printf("%s would %s", name, t.Colorize(clibase.ColorYellow, "wait"))
		if reason := clibase.SanitizeLine(p.GetExplanation().GetReason()); reason != "" {
			a.Printf(": %s", reason)
		}
		a.Printf("\n")
		inspectcmd.ShowStartEstimate(a, p.GetExplanation())
		inspectcmd.ShowExplanationDetails(a, p.GetExplanation())
	} else {
		a.Printf("%s would %s: %s\n", name, t.Colorize(clibase.ColorGreen, "start now"), formatPlanSummary(p.Tasks))
		a.PrintTable(planTable(p.Tasks))
	}
	stored := proto.CloneOf(spec)
	jobspec.SeparateAuxiliaryRoles(stored)
	if word := jobspec.FrameworkName(stored.GetFramework()); word != "" {
		text := "distributed training framework: " + word
		setByRole := slices.ContainsFunc(spec.Roles, func(r *pb.RoleSpec) bool { return r.Framework == stored.Framework })
		if !setByRole && spec.Framework == jobspec.DetectFramework(spec) {
			text += " (detected from the command)"
		}
		a.Printf("%s\n", text)
	}
	for _, r := range stored.GetRoles() {
		if r.Auxiliary {
			a.Printf("role %s does not train, so WORLD_SIZE does not count its tasks\n", r.Name)
		}
	}
	for _, note := range notes {
		a.Printf("%s\n", note)
	}
	if len(p.Evicts) > 0 {
		a.Printf("the job would preempt and requeue %s: %s\n", humanize.Plural(len(p.Evicts), "job"), humanize.JoinWithAnd(p.Evicts))
	}
	a.Eprintf("%s\n", a.StderrColorizer().Colorize(clibase.StyleFaint, "preview only: the job was not submitted"))
}

// formatPlanSummary counts tasks and nodes, as in "4 tasks on 2 nodes".
func formatPlanSummary(tasks []*pb.PlannedTask) string {
	nodes := map[string]bool{}
	for _, task := range tasks {
		nodes[task.GetNodeId()] = true
	}
	return humanize.Plural(len(tasks), "task") + " on " + humanize.Plural(len(nodes), "node")
}

// planTable returns a table of the planned ranks and devices, with one row per node and role.
func planTable(tasks []*pb.PlannedTask) *clibase.Table {
	type place struct{ node, role string }
	var order []place
	ranks, devices := map[place][]int32{}, map[place][]string{}
	names, fetch, fetches := map[string]string{}, map[string]int64{}, false
	for rank, task := range tasks {
		p := place{task.GetNodeId(), task.GetRole()}
		if ranks[p] == nil {
			order = append(order, p)
		}
		ranks[p] = append(ranks[p], int32(rank))
		devices[p] = append(devices[p], task.GetDeviceIds()...)
		names[p.node] = cmp.Or(task.GetNodeName(), task.GetNodeId())
		fetch[p.node] = task.GetFetchBytes()
		fetches = fetches || task.GetFetchBytes() > 0
	}
	t := &clibase.Table{Header: []string{"NODE", "ROLE", "RANKS", "DEVICES"}}
	if fetches {
		t.Header = append(t.Header, "FETCHES")
	}
	for _, p := range order {
		row := []clibase.TableCell{clibase.PlainCell(names[p.node]), clibase.PlainCell(p.role), clibase.PlainCell(indices.From(ranks[p]).Text(len(ranks[p]))), clibase.PlainCell(cmp.Or(strings.Join(devices[p], ", "), "-"))}
		if fetches {
			row = append(row, clibase.PlainCell(humanize.CompactBytes(fetch[p.node])))
		}
		t.AddRow(row...)
	}
	return t
}
