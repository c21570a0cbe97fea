package clustercmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

const queueLong = `Manage the queues through which teams share the cluster.

Queues form a tree. You submit jobs to leaf queues, as in "llmos run --queue vision/detection". Jobs
that specify no queue go to the context's default queue, which "llmos context queue" sets. Without
that setting, they go to your queue if you can submit to exactly one queue, and otherwise to the
queue named "default".

A queue's quota is guaranteed capacity. Sibling queues can borrow unused quota, and the scheduler
reclaims borrowed quota when the owning queue needs it. The scheduler divides the remaining capacity
between queues by weight and recent usage (fair share).

Example queue file for "llmos queue apply":
  queues:
    - name: vision
      weight: 3
      quota: {gpu: 16}
      children:
        - name: detection              # full queue name: vision/detection
          quota: {gpu: {nominal: 8, borrow: 4, lend: all}}
        - name: tracking
    - name: language
      quota: {gpu: 16, cpu: 256, memory: 2Ti}
      user_gpus_max: 8                 # GPU limit per user
      held: true                       # running jobs continue, but no new job starts
      requests: {per_min: 600, tokens_per_min: 1M}   # rate limits for the queue's services`

// QueueCommand returns the command llmos queue.
func QueueCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "queue", Short: "Manage queues and quotas", Long: queueLong, Args: clibase.RequireArgCount(0, 0, "the subcommand apply, ls, rm, set or usage"),
		Example: "  llmos queue apply queues.yaml\n  llmos queue ls\n  llmos queue usage",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(queueApplyCommand(a), queueListCommand(a), queueRemoveCommand(a), queueSetCommand(a), queueUsageCommand(a))
	return cmd
}

func queueApplyCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var prune bool
	cmd := &cobra.Command{
		Use: "apply FILE", Short: "Create or update queues from a YAML file", Args: clibase.RequireArgCount(1, 1, "one queue file"),
		Long: `Create or replace the queues that a YAML file defines. If any queue is invalid, no queue changes.
Run "llmos queue --help" to see an example file.

Existing queues that are not in the file are kept, unless you set --prune. A queue that has
unfinished jobs cannot be pruned.`,
		Example: "  llmos queue apply queues.yaml\n  llmos queue apply --prune queues.yaml",
		RunE: func(cmd *cobra.Command, args []string) error {
			queues, err := readQueueFile(cmd.Context(), a, args[0])
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				req := &pb.SetQueuesRequest{Queues: queues}
				if prune {
					if req.Remove, err = listQueuesToPrune(ctx, s, queues); err != nil {
						return err
					}
				}
				resp, err := setQueuesAndWarn(ctx, a, s, req)
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					a.Printf("applied %s", humanize.Plural(len(queues), "queue"))
					if len(req.Remove) > 0 {
						a.Printf(", removed %s", humanize.JoinWithAnd(req.Remove))
					}
					a.Printf("\n")
					a.PrintWarnings(resp.Warnings)
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVar(&prune, "prune", false, "delete the queues that are not in the file")
	return cmd
}

// readQueueFile reads and parses a queue file. The name "-" means standard input.
func readQueueFile(ctx context.Context, a *clibase.App, name string) ([]*pb.Queue, error) {
	from := clibase.InputFile{Name: name, Description: "queue file", MaxBytes: jobspec.MaxFileBytes, NotFoundHint: clibase.RelativePathHint, Consequence: "no queue was changed"}
	src, err := a.ReadInputFile(ctx, from)
	if err != nil {
		return nil, err
	}
	queues, err := jobspec.ParseQueues(name, src)
	if errs, ok := errors.AsType[jobspec.ErrorList](err); ok {
		return nil, &clibase.SpecErrors{File: name, Errs: errs, Consequence: from.Consequence}
	}
	return queues, err
}

// listQueuesToPrune returns the names of the cluster's queues that are not in queues. The default
// queue is never pruned.
func listQueuesToPrune(ctx context.Context, s *clibase.Session, queues []*pb.Queue) ([]string, error) {
	keep := map[string]bool{clibase.DefaultQueueName: true}
	for _, q := range queues {
		keep[q.Name] = true
	}
	now, err := s.ListQueues(ctx, &pb.ListQueuesRequest{Stale: true})
	if err != nil {
		return nil, err
	}
	var gone []string
	for _, v := range now.Queues {
		if !keep[v.GetQueue().GetName()] {
			gone = append(gone, v.GetQueue().GetName())
		}
	}
	return gone, nil
}

func queueListCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var stale bool
	cmd := &cobra.Command{
		Use: "ls", Short: "List queues with their quotas and usage", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `List the queue tree. The values for a queue include its child queues.

Columns:
  SHARE  The queue's current share of the cluster's scarcest resource, and the queue's fair share.
  QUOTA  The queue's allocated resources, compared with its guaranteed quota.
  PAST   The queue's past usage that counts toward fair share, in GPU hours.

If any queue is restricted, the columns MAX-PRIORITY, ISOLATED and NETWORK show the restrictions in
effect, including those from parent queues. A * marks a value from the setting security.multi_team.`,
		Example: "  llmos queue ls\n  llmos queue ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ListQueues(ctx, &pb.ListQueuesRequest{Stale: stale})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() { showQueues(a, resp.Queues, stale) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVar(&stale, "stale", false, "read from the contacted server instead of the leader; the result omits fair shares and may be out of date")
	return cmd
}

func queueRemoveCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Delete queues", Args: clibase.RequireArgCount(1, -1, "the names of one or more queues"),
		Long: `Delete one or more queues. You cannot delete a queue that has unfinished jobs. To delete a parent
queue, also name all its child queues. If any queue cannot be deleted, no queue is deleted.`,
		Example: "  llmos queue rm vision/old",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				if _, err := s.SetQueues(ctx, &pb.SetQueuesRequest{Remove: args}); err != nil {
					return err
				}
				a.Printf("removed %s\n", humanize.JoinWithAnd(args))
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	return cmd
}
