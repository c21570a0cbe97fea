package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// The default and the help of the flag --pool-commands.

// PoolCommand returns the command llmos pool.
func PoolCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "pool", Short: "Create and delete hosts as jobs need them",
		Long: `Manage node pools. A pool creates hosts for pending jobs and deletes idle hosts, with two commands
that you install on the servers.`,
		Args:    clibase.RequireArgCount(0, 0, "the subcommand ls, rm or set"),
		Example: "  llmos pool ls",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(poolSetCommand(a), poolListCommand(a), poolRemoveCommand(a))
	return cmd
}

func poolListCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "ls [NAME]", Short: "List the node pools, or the hosts of one pool",
		Args: clibase.RequireArgCount(0, 1, "at most one pool name"),
		Long: `List the node pools with their shapes and problems. With NAME, also show that pool's settings and the
status of each host.`,
		Example: "  llmos pool ls\n  llmos pool ls h100",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ListPools(ctx, &pb.ListPoolsRequest{})
				if err != nil {
					return err
				}
				if len(args) == 0 {
					return a.PrintResult(&f, resp, func() { showPools(a, resp.Pools) })
				}
				if resp.Pools = slices.DeleteFunc(resp.Pools, func(p *pb.PoolView) bool { return p.Spec.Name != args[0] }); len(resp.Pools) == 0 {
					return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no pool %s", fault.Quoted(args[0])).Hint("to list the pools, run: llmos pool ls")
				}
				return a.PrintResult(&f, resp, func() { showPools(a, resp.Pools); showPoolDetails(a, resp.Pools[0]) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func showPools(a *clibase.App, pools []*pb.PoolView) {
	if len(pools) == 0 {
		a.Eprintf("no pools found; for examples, run: llmos pool set --help\n")
		return
	}
	t := &clibase.Table{Header: []string{"POOL", "GPUS", "CPUS", "MEMORY", "MIN", "MAX", "HOSTS"}}
	for _, p := range pools {
		gpus := "-"
		if p.Spec.Gpus > 0 {
			gpus = fmt.Sprintf("%dx%s", p.Spec.Gpus, p.Spec.GpuModel)
		}
		t.AddRow(clibase.PlainCell(p.Spec.Name), clibase.PlainCell(gpus), clibase.PlainCell(fmt.Sprint(float64(p.Spec.CpuMilli)/1000)), clibase.PlainCell(humanize.Bytes(p.Spec.MemoryBytes)),
			clibase.PlainCell(fmt.Sprint(p.Spec.MinHosts)), clibase.PlainCell(fmt.Sprint(p.Spec.MaxHosts)),
			clibase.PlainCell(formatPoolHosts(p)))
	}
	a.PrintTable(t)
	for _, p := range pools {
		if p.Problem != "" {
			a.Printf("%s\n", a.StdoutColorizer().Colorize(clibase.ColorRed, p.Spec.Name+": "+clibase.SanitizeLine(p.Problem)))
		}
	}
}

func showPoolDetails(a *clibase.App, p *pb.PoolView) {
	a.Printf("\nidle timeout %s, start timeout %s\n", jobspec.FormatDuration(p.Spec.IdleTimeoutMs), jobspec.FormatDuration(p.Spec.StartTimeoutMs))
	for _, name := range slices.Sorted(maps.Keys(p.Spec.Labels)) {
		a.PrintData("label:  %s\n", clibase.SanitizeLine(name+"="+p.Spec.Labels[name]))
	}
	if len(p.Spec.CreateCommand) > 0 {
		a.PrintData("create: %s\ndelete: %s\n", clibase.SanitizeLine(strings.Join(p.Spec.CreateCommand, " ")), clibase.SanitizeLine(strings.Join(p.Spec.DeleteCommand, " ")))
	}
	if len(p.Hosts) == 0 {
		return
	}
	t := &clibase.Table{Header: []string{"HOST", "NODE", "STATUS", "DETAIL"}}
	for _, h := range p.Hosts {
		t.AddRow(clibase.PlainCell(h.Name), clibase.PlainCell(cmp.Or(h.NodeName, "-")), clibase.PlainCell(h.Status),
			clibase.PlainCell(cmp.Or(h.Detail, "-")))
	}
	a.Printf("\n")
	a.PrintTable(t)
	showEarlierDeleteCommands(a, p)
}

// showEarlierDeleteCommands lists the hosts whose delete command differs from the pool's.
func showEarlierDeleteCommands(a *clibase.App, p *pb.PoolView) {
	t := &clibase.Table{Header: []string{"HOST", "EARLIER DELETE COMMAND"}}
	found := false
	for _, h := range p.Hosts {
		if len(h.DeleteCommand) > 0 {
			t.AddRow(clibase.PlainCell(h.Name), clibase.PlainCell(strings.Join(h.DeleteCommand, " ")))
			found = true
		}
	}
	if !found {
		return
	}
	a.Printf("\n")
	a.PrintTable(t)
	a.Printf("to correct such a command, run: llmos pool set %s --delete NEW --replaces OLD\n", p.Spec.Name)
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

func poolRemoveCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete the hosts of a node pool, and then remove the pool", Args: clibase.RequireArgCount(1, 1, "the name of one pool"),
		Long: `Remove a node pool. The pool drains its nodes, and deletes each host after the host's tasks have ended
and its checkpoints and artifacts have a copy on another node. To cancel the removal, run
"llmos pool set NAME --max N".`,
		Example: "  llmos pool rm h100",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.RemovePool(ctx, &pb.RemovePoolRequest{Name: args[0]})
				switch {
				case err != nil:
				case resp.Hosts == 0:
					a.Printf("removed pool %s\n", args[0])
				default:
					a.Printf("pool %s is releasing %s; to see the progress, run: llmos pool ls %s\n", args[0], humanize.Plural(resp.Hosts, "host"), args[0])
				}
				return err
			})
		},
	}
	c.AddFlags(cmd)
	return cmd
}
