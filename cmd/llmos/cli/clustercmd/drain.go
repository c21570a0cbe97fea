package clustercmd

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// DrainCommand returns the command llmos drain.
func DrainCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var undo, now, yes bool
	var stopAfter, reason string
	cmd := &cobra.Command{
		Use: "drain NODE", Short: "Stop scheduling new tasks on a node", Args: clibase.RequireArgCount(1, 1, "the name or ID of one node"),
		Long: `Stop scheduling new tasks on a node, for example before maintenance. By default, running tasks
continue until they finish.

Use --stop-after to stop the remaining tasks after a delay, or --now to stop the tasks immediately.
llmos reschedules the affected jobs on other nodes. A restart caused by a drain does not count
toward a job's retry limit. If another node has capacity, a service replica stops only after its
replacement is ready and its requests have finished. Otherwise, llmos first prints how many
replicas remain, and prompts for confirmation on a terminal.

llmos copies the node's stored data and logs to other nodes. The drain is complete when the
node has no tasks and nothing is left to copy. "llmos nodes" shows the progress.

Use --undo to return the node to service.`,
		Example: "  llmos drain gpu-17 --reason 'new fan'\n  llmos drain gpu-17 --stop-after 30m\n  llmos drain gpu-17 --undo",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &pb.DrainNodeRequest{NodeId: args[0], Undo: undo, Reason: reason}
			switch {
			case undo:
				if err := cmdutil.RejectFlags(cmd.Flags(), "with --undo", "omit the flag, or run: llmos drain "+args[0]+" --undo", "now", "stop-after", "reason", "yes"); err != nil {
					return err
				}
			case now && stopAfter != "":
				return clibase.InvalidInputf("--now cannot be used with --stop-after").Hint("omit one of the flags")
			case now:
				req.StopAfterMs = -1
			case stopAfter != "":
				ms, err := jobspec.ParseDuration(stopAfter)
				if err != nil {
					return clibase.ErrorAtField(err, "--stop-after")
				}
				req.StopAfterMs = ms
			}
			return runDrain(a, cmd, &c, &f, req, yes)
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVar(&undo, "undo", false, "end the drain, so that the node accepts new tasks again")
	cmd.Flags().BoolVar(&now, "now", false, "stop the node's running tasks immediately and reschedule their jobs")
	cmd.Flags().StringVar(&stopAfter, "stop-after", "", "stop the tasks that are still running on the node after `DURATION`, such as 10m")
	cmd.Flags().StringVar(&reason, "reason", "", "record `TEXT` as the reason for the drain, shown by \"llmos nodes\"")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation if a service would lose ready replicas")
	return cmd
}

// runDrain drains a node. If a service would lose replicas, it first prompts or warns the user.
func runDrain(a *clibase.App, cmd *cobra.Command, c *clibase.ConnectionFlags, f *clibase.OutputFormat, req *pb.DrainNodeRequest,
	confirmed bool) error {
	send := func(ctx context.Context, s *clibase.Session) error { return sendDrain(ctx, a, s, f, req) }
	req.ProtectServices = req.StopAfterMs != 0
	err := a.WithSession(cmd, c, send)
	cost := clibase.ConflictAt(err, "protect_services")
	switch {
	case cost == "":
		return err
	case confirmed || !clibase.CanPrompt(a.In, a.ErrTTY):
		a.PrintWarnings([]string{cost})
	case !clibase.PromptToContinue(a.In, a.MessageErrOut(), cost):
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the drain of %s was cancelled", req.NodeId).
			Hint("to keep the replicas ready, free capacity or quota for their replacements first")
	}
	req.ProtectServices = false
	return a.WithSession(cmd, c, send)
}

func sendDrain(ctx context.Context, a *clibase.App, s *clibase.Session, f *clibase.OutputFormat, req *pb.DrainNodeRequest) error {
	resp, err := s.DrainNode(ctx, req)
	if err != nil {
		return err
	}
	return a.PrintResult(f, resp, func() {
		if resp.HookFailure != nil {
			a.Printf("%s stays drained, because %s\n", req.NodeId, clibase.SanitizeLine(resp.HookFailure.Message))
			return
		}
		a.Printf("%s\n", formatDrainResult(req))
		if resp.ToCopy != nil {
			a.Printf("%s\nkeep the node running until llmos nodes %s shows that the drain is complete\n", formatContentToCopy(req.NodeId, resp.ToCopy), req.NodeId)
		}
		if staying := formatStayingData(req.NodeId, resp.RemovalLoss); staying != "" {
			a.Printf("%s\n", staying)
		}
	})
}

// formatContentToCopy describes the content that keeps the drain of a node from being complete.
func formatContentToCopy(node string, content *pb.ContentSummary) string {
	return node + ": data that must still be copied to another ready node: " + clibase.SanitizeLine(humanize.Content(content))
}

func formatDrainResult(r *pb.DrainNodeRequest) string {
	switch {
	case r.Undo:
		return r.NodeId + " accepts new tasks again"
	case r.StopAfterMs < 0:
		return r.NodeId + " no longer accepts new tasks; its running tasks are being stopped and rescheduled"
	case r.StopAfterMs > 0:
		return r.NodeId + " no longer accepts new tasks; tasks that are still running after " + jobspec.FormatDuration(r.StopAfterMs) + " will be stopped and rescheduled"
	}
	return r.NodeId + " no longer accepts new tasks; its running tasks continue until they finish"
}
