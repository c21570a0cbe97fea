package accesscmd

import (
	"cmp"
	"context"
	"slices"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const maxChildQueuesListed = 10

func contextQueueCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var unset bool
	cmd := &cobra.Command{Use: "queue [QUEUE]", Short: "Show or set the default queue of a context", Args: clibase.RequireArgCount(0, 1, "at most one queue"),
		Example: "  llmos context queue\n  llmos context queue vision\n  llmos context queue --unset",
		Long: `Show or set the queue of the jobs and services that you submit without --queue. The queue must
have no child queues.

Without a default queue in the context, llmos uses your queue if you can submit to exactly one queue.
Otherwise llmos uses the queue named "default".`}
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&unset, "unset", false, "remove the context's default queue")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if unset && len(args) > 0 {
			return clibase.InvalidInputf("--unset cannot be used with the argument %s", args[0]).Hint("omit either --unset or the argument")
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			if unset || len(args) > 0 {
				if err := setContextQueue(ctx, s, args); err != nil {
					return err
				}
			}
			queue, err := s.DefaultQueue(ctx)
			if err == nil {
				a.PrintData("%s\n", cmp.Or(queue, clibase.DefaultQueueName))
			}
			return err
		})
	}
	return cmd
}

// setContextQueue stores the queue in args, which must be a leaf queue, or removes the default if args
// is empty.
func setContextQueue(ctx context.Context, s *clibase.Session, args []string) error {
	if s.TaskSocket != "" {
		return clibase.InvalidInputf("a task has no context").Hint("the jobs that a task submits use the task's queue")
	}
	if len(args) == 0 {
		return credentials.SetContextQueue(s.ClientDir, s.ClientConfig.ClusterID, "")
	}
	queues, err := s.ListQueues(ctx, &pb.ListQueuesRequest{})
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(queues.Queues, func(v *pb.QueueView) bool { return v.GetQueue().GetName() == args[0] }) {
		return clibase.InvalidInputf("there is no queue %q", args[0]).Hint("to list the queues, run: llmos queue ls")
	}
	var children []string
	for _, v := range queues.Queues {
		if v.GetQueue().GetParent() == args[0] {
			children = append(children, v.Queue.Name)
		}
	}
	if len(children) > 0 {
		return clibase.InvalidInputf("queue %s has child queues and does not accept jobs directly", args[0]).
			Hint("choose a queue below it; its child queues are %s", humanize.TruncatedList(children, maxChildQueuesListed))
	}
	return credentials.SetContextQueue(s.ClientDir, s.ClientConfig.ClusterID, args[0])
}
