package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// The default and the help of the flag --pool-commands.

func poolCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{
		Use: "pool", Short: "Create and delete hosts as jobs need them",
		Long: `Manage node pools. A pool creates hosts for pending jobs and deletes idle hosts, with two commands
that you install on the servers.`,
		Args:    requireArgCount(0, 0, "the subcommand ls, rm or set"),
		Example: "  llmos pool ls",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(poolSetCommand(a), poolListCommand(a), poolRemoveCommand(a))
	return cmd
}

func poolListCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	cmd := &cobra.Command{
		Use: "ls [NAME]", Short: "List the node pools, or the hosts of one pool", Args: requireArgCount(0, 1, "at most one pool name"),
		Long: `List the node pools with their shapes and problems. With NAME, also show that pool's settings and the
status of each host.`,
		Example: "  llmos pool ls\n  llmos pool ls h100",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				resp, err := s.ListPools(ctx, &pb.ListPoolsRequest{})
				if err != nil {
					return err
				}
				if len(args) == 0 {
					return a.printResult(&f, resp, func() { showPools(a, resp.Pools) })
				}
				if resp.Pools = slices.DeleteFunc(resp.Pools, func(p *pb.PoolView) bool { return p.Spec.Name != args[0] }); len(resp.Pools) == 0 {
					return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no pool %s", fault.Quoted(args[0])).Hint("to list the pools, run: llmos pool ls")
				}
				return a.printResult(&f, resp, func() { showPools(a, resp.Pools); showPoolDetails(a, resp.Pools[0]) })
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	return cmd
}

func showPools(a *app, pools []*pb.PoolView) {
	if len(pools) == 0 {
		a.eprintf("no pools found; for examples, run: llmos pool set --help\n")
		return
	}
	t := &table{header: []string{"POOL", "GPUS", "CPUS", "MEMORY", "MIN", "MAX", "HOSTS"}}
	for _, p := range pools {
		gpus := "-"
		if p.Spec.Gpus > 0 {
			gpus = fmt.Sprintf("%dx%s", p.Spec.Gpus, p.Spec.GpuModel)
		}
		t.addRow(plainCell(p.Spec.Name), plainCell(gpus), plainCell(fmt.Sprint(float64(p.Spec.CpuMilli)/1000)), plainCell(humanize.Bytes(p.Spec.MemoryBytes)),
			plainCell(fmt.Sprint(p.Spec.MinHosts)), plainCell(fmt.Sprint(p.Spec.MaxHosts)), plainCell(formatPoolHosts(p)))
	}
	a.printTable(t)
	for _, p := range pools {
		if p.Problem != "" {
			a.printf("%s\n", a.stdoutColorizer().colorize(colorRed, p.Spec.Name+": "+sanitizeLine(p.Problem)))
		}
	}
}

func showPoolDetails(a *app, p *pb.PoolView) {
	a.printf("\nidle timeout %s, start timeout %s\n", jobspec.FormatDuration(p.Spec.IdleTimeoutMs), jobspec.FormatDuration(p.Spec.StartTimeoutMs))
	for _, name := range slices.Sorted(maps.Keys(p.Spec.Labels)) {
		a.printData("label:  %s\n", sanitizeLine(name+"="+p.Spec.Labels[name]))
	}
	if len(p.Spec.CreateCommand) > 0 {
		a.printData("create: %s\ndelete: %s\n", sanitizeLine(strings.Join(p.Spec.CreateCommand, " ")), sanitizeLine(strings.Join(p.Spec.DeleteCommand, " ")))
	}
	if len(p.Hosts) == 0 {
		return
	}
	t := &table{header: []string{"HOST", "NODE", "STATUS", "DETAIL"}}
	for _, h := range p.Hosts {
		t.addRow(plainCell(h.Name), plainCell(cmp.Or(h.NodeName, "-")), plainCell(h.Status), plainCell(cmp.Or(h.Detail, "-")))
	}
	a.printf("\n")
	a.printTable(t)
	showEarlierDeleteCommands(a, p)
}

// showEarlierDeleteCommands lists the hosts whose delete command differs from the pool's.
func showEarlierDeleteCommands(a *app, p *pb.PoolView) {
	t := &table{header: []string{"HOST", "EARLIER DELETE COMMAND"}}
	found := false
	for _, h := range p.Hosts {
		if len(h.DeleteCommand) > 0 {
			t.addRow(plainCell(h.Name), plainCell(strings.Join(h.DeleteCommand, " ")))
			found = true
		}
	}
	if !found {
		return
	}
	a.printf("\n")
	a.printTable(t)
	a.printf("to correct such a command, run: llmos pool set %s --delete NEW --replaces OLD\n", p.Spec.Name)
}

// formatPoolHosts counts a pool's hosts by status, such as "6 busy, 2 starting".
func formatPoolHosts(p *pb.PoolView) string {
	counts := map[string]int{}
	for _, h := range p.Hosts {
		counts[h.Status]++
	}
	var parts []string
	for _, status := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[status], status))
	}
	text := cmp.Or(strings.Join(parts, ", "), "no hosts")
	if p.Removing {
		text += "; the pool is being removed"
	}
	return text
}

func poolRemoveCommand(a *app) *cobra.Command {
	var c connectionFlags
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete the hosts of a node pool, and then remove the pool", Args: requireArgCount(1, 1, "the name of one pool"),
		Long: `Remove a node pool. The pool drains its nodes, and deletes each host after the host's tasks have ended
and its checkpoints and artifacts have a copy on another node. To cancel the removal, run
"llmos pool set NAME --max N".`,
		Example: "  llmos pool rm h100",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				resp, err := s.RemovePool(ctx, &pb.RemovePoolRequest{Name: args[0]})
				switch {
				case err != nil:
				case resp.Hosts == 0:
					a.printf("removed pool %s\n", args[0])
				default:
					a.printf("pool %s is releasing %s; to see the progress, run: llmos pool ls %s\n", args[0], humanize.Plural(resp.Hosts, "host"), args[0])
				}
				return err
			})
		},
	}
	c.addFlags(cmd)
	return cmd
}
