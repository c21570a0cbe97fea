package clustercmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// queueSetFlags holds the queue settings that `llmos queue set` changes. An empty value keeps a setting.
type queueSetFlags struct{ network, priorityMax, account string }

// buildChange validates the flags, and returns a function that applies them to a queue.
func (o queueSetFlags) buildChange() (func(*pb.Queue), error) {
	if o == (queueSetFlags{}) {
		return nil, clibase.InvalidInputf("no setting to change").Hint("use --network, --priority-max or --account; to change other settings, run: llmos queue apply FILE")
	}
	if !slices.Contains([]string{"", "all", "cluster", "none"}, o.network) {
		return nil,
			clibase.InvalidInputf("invalid network policy %s: must be all, cluster or none", fault.Quoted(o.network)).At("--network", 0)
	}
	network := pb.NetworkReach(pb.NetworkReach_value["NETWORK_REACH_"+strings.ToUpper(o.network)])
	var priorityMax int32
	if o.priorityMax != "" {
		var err error
		if priorityMax, err = jobspec.ParsePriority(o.priorityMax); err != nil {
			return nil, clibase.ErrorAtField(err, "--priority-max")
		}
		if priorityMax == 0 {
			return nil, clibase.InvalidInputf("the priority limit must be at least 1").At("--priority-max", 0).Hint("to remove the limit, apply a queue file without priority_max: llmos queue apply FILE")
		}
	}
	return func(q *pb.Queue) {
		q.Network, q.PriorityMax, q.Account = cmp.Or(network, q.Network), cmp.Or(priorityMax, q.PriorityMax), cmp.Or(o.account, q.Account)
	}, nil
}

func queueSetCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var o queueSetFlags
	cmd := &cobra.Command{
		Use: "set NAME...", Short: "Change the network policy, priority limit or Unix account of queues", Args: clibase.RequireArgCount(1, -1, "the names of one or more queues"),
		Long: `Change security settings of existing queues, and keep their other settings. If any queue cannot be
changed, no queue changes.

"llmos queue apply" replaces all settings of a queue. If you keep a queue file, make the same change
in that file.`,
		Example: "  llmos queue set vision language --network cluster\n  llmos queue set vision --priority-max high",
		RunE: func(cmd *cobra.Command, args []string) error {
			change, err := o.buildChange()
			if err != nil {
				return err
			}
			names := slices.Compact(slices.Sorted(slices.Values(args)))
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				queues, err := fetchQueues(ctx, s, names)
				if err != nil {
					return err
				}
				for _, q := range queues {
					change(q)
				}
				resp, err := s.SetQueues(ctx, &pb.SetQueuesRequest{Queues: queues})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					a.Printf("updated %s\n", humanize.JoinWithAnd(names))
					a.PrintWarnings(resp.Warnings)
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().StringVar(&o.network, "network", "", "limit the tasks' outbound connections with `POLICY`: all, cluster or none")
	cmd.Flags().StringVar(&o.priorityMax, "priority-max", "", "allow jobs a priority of at most `PRIORITY`: low, normal, high, urgent, or a number from 1 to 100")
	cmd.Flags().StringVar(&o.account, "account", "", "run all tasks as the Unix `USER`")
	return cmd
}

// fetchQueues returns the current records of the named queues.
func fetchQueues(ctx context.Context, s *clibase.Session, names []string) (queues []*pb.Queue, err error) {
	resp, err := s.ListQueues(ctx, &pb.ListQueuesRequest{})
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		i := slices.IndexFunc(resp.Queues, func(v *pb.QueueView) bool { return v.GetQueue().GetName() == name })
		if i < 0 {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no queue %q", name).Hint("to list the queues, run: llmos queue ls")
		}
		queues = append(queues, resp.Queues[i].Queue)
	}
	return queues, nil
}
