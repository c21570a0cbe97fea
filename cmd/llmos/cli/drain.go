package cli

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

func drainCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	var undo, now, yes bool
	var stopAfter, reason string
	cmd := &cobra.Command{
		Use: "drain NODE", Short: "Stop scheduling new tasks on a node", Args: requireArgCount(1, 1, "the name or ID of one node"),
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
				return invalidInputf("--now cannot be used with --stop-after").Hint("omit one of the flags")
			case now:
				req.StopAfterMs = -1
			case stopAfter != "":
				ms, err := jobspec.ParseDuration(stopAfter)
				if err != nil {
					return errorAtField(err, "--stop-after")
				}
				req.StopAfterMs = ms
			}
			return runDrain(a, cmd, &c, &f, req, yes)
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	cmd.Flags().BoolVar(&undo, "undo", false, "end the drain, so that the node accepts new tasks again")
	cmd.Flags().BoolVar(&now, "now", false, "stop the node's running tasks immediately and reschedule their jobs")
	cmd.Flags().StringVar(&stopAfter, "stop-after", "", "stop the tasks that are still running on the node after `DURATION`, such as 10m")
	cmd.Flags().StringVar(&reason, "reason", "", "record `TEXT` as the reason for the drain, shown by \"llmos nodes\"")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation if a service would lose ready replicas")
	return cmd
}

// runDrain drains a node. If a service would lose replicas, it first prompts or warns the user.
func runDrain(a *app, cmd *cobra.Command, c *connectionFlags, f *outputFormat, req *pb.DrainNodeRequest, confirmed bool) error {
	send := func(ctx context.Context, s *session) error { return sendDrain(ctx, a, s, f, req) }
	req.ProtectServices = req.StopAfterMs != 0
	err := a.withSession(cmd, c, send)
	cost := conflictAt(err, "protect_services")
	switch {
	case cost == "":
		return err
	case confirmed || !canPrompt(a.in, a.errTTY):
		a.printWarnings([]string{cost})
	case !promptToContinue(a.in, a.messageErrOut(), cost):
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the drain of %s was cancelled", req.NodeId).
			Hint("to keep the replicas ready, free capacity or quota for their replacements first")
	}
	req.ProtectServices = false
	return a.withSession(cmd, c, send)
}

func sendDrain(ctx context.Context, a *app, s *session, f *outputFormat, req *pb.DrainNodeRequest) error {
	resp, err := s.DrainNode(ctx, req)
	if err != nil {
		return err
	}
	return a.printResult(f, resp, func() {
		if resp.HookFailure != nil {
			a.printf("%s stays drained, because %s\n", req.NodeId, sanitizeLine(resp.HookFailure.Message))
			return
		}
		a.printf("%s\n", formatDrainResult(req))
		if resp.ToCopy != nil {
			a.printf("%s\nkeep the node running until llmos nodes %s shows that the drain is complete\n", formatContentToCopy(req.NodeId, resp.ToCopy), req.NodeId)
		}
		if staying := formatStayingData(req.NodeId, resp.RemovalLoss); staying != "" {
			a.printf("%s\n", staying)
		}
	})
}

// formatContentToCopy describes the content that keeps the drain of a node from being complete.
func formatContentToCopy(node string, content *pb.ContentSummary) string {
	return node + ": data that must still be copied to another ready node: " + sanitizeLine(humanize.Content(content))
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
