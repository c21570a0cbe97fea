package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/agent/health"
	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
	"llmos/proto/util/humanize"
)

// NodesCommand returns the command llmos nodes.
func NodesCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var stale bool
	cmd := &cobra.Command{
		Use: "nodes [NODE]", Short: "List nodes and their allocated resources",
		Args: clibase.RequireArgCount(0, 1, "at most one node name or ID"),
		Long: `List nodes with their allocated and total CPU, memory, disk and GPUs. If you name a node, the
command also shows what the node's removal would lose, and the node's recent events.

The ENGINE column shows the node's container runtime. Use -o json to see the runtime's version and
whether the runtime supports the Container Device Interface (CDI).

A line below the table counts the nodes that lack a full task sandbox. On a cluster with several
users, the SANDBOX column then shows the reason for each node.`,
		Example: "  llmos nodes\n  llmos nodes gpu-17\n  llmos nodes rm gpu-17",
		RunE: func(cmd *cobra.Command, args []string) error {
			name := cmp.Or(args...)
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Stale: stale, Node: name})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, nodes, func() {
					if !stale { // the lookup needs a leader
						clibase.ReplaceUserIDs(ctx, s, nodes.Nodes, drainUserField)
					}
					ShowNodes(a, nodes, name != "")
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVar(&stale, "stale", false, "read from the contacted server instead of the leader; the result may be out of date")
	cmd.AddCommand(nodesRemoveCommand(a))
	return cmd
}

// ShowNodes prints the nodes. isNamed is true if the user has selected one node.
func ShowNodes(a *clibase.App, nodes *pb.ListNodesResponse, isNamed bool) {
	if len(nodes.Nodes) == 0 {
		a.Eprintf("no nodes found; to add a node:\n  llmos token create --role agent              # create a join token, and save it in a file\n  llmos agent --join SERVER --token-file FILE  # run this on the new host\n")
		return
	}
	a.PrintTable(nodeTable(nodes))
	if summary := jobview.SandboxSummary(a, jobview.CountSandboxProblems(nodes.Nodes), nodes.MultiUser); summary != "" {
		a.Printf("%s\n", summary)
	}
	var groups map[string][]string
	if !isNamed {
		groups = networkGroupMembers(nodes.Nodes)
	}
	for _, n := range nodes.Nodes {
		if d := n.GetNode().GetDrain(); d != nil {
			a.Printf("%s\n", formatNodeDrain(a, n))
		}
		if f := n.GetNode().GetHookFailure(); f != nil && !n.Node.Drain.GetForHook() {
			a.Printf("%s\n", jobview.FormatHookFailure(n.Node.Name, n.Node.Drain != nil, f))
		}
		if why := n.KeptReason; why != "" {
			a.Printf("%s: this ephemeral node is kept because %s\n", n.Node.Name, clibase.SanitizeLine(why))
		} else if n.RemoveAfterMs > 0 {
			a.Printf("%s: this ephemeral node will be removed after %s unless it reconnects\n", n.Node.Name, a.FormatDateTime(n.RemoveAfterMs))
		}
		if n.JoinTokenId != "" && len(nodes.Nodes) == 1 {
			a.Printf("%s: joined with reusable token %s\n", n.Node.Name, n.JoinTokenId)
		}
		if queues := n.GetNode().GetQueues(); len(queues) > 0 {
			a.Printf("%s: limited by its join token to these queues and their child queues: %s\n", n.Node.Name, strings.Join(queues, ", "))
		}
		if why := n.GetNode().GetUnfit(); why != "" {
			a.Printf("%s: not accepting new tasks: %s\n", n.Node.Name, clibase.SanitizeLine(why))
		}
		for _, path := range n.GetSample().GetBlockedPaths() {
			a.Printf("%s: the file system at %s does not respond, so tasks that use it wait; check its file server\n", n.Node.Name, clibase.SanitizeLine(path))
		}
		if why := n.GetNode().GetUnreached(); why != "" {
			a.Printf("%s: outbound only: the servers cannot connect to %s (%s). %s\n",
				n.Node.Name, n.Node.Addr, clibase.SanitizeLine(why), describeNetworkGroup(n.Node, groups))
		} else if n.GetNode().GetBehindNat() && len(nodes.Nodes) == 1 {
			a.Printf("%s: behind NAT: gateways reach the node's replicas through the agent. Multi-node jobs need the node's task ports to be forwarded\n", n.Node.Name)
		}
		if network := n.GetNode().GetTaskNetwork(); network.GetProblem() != "" {
			a.Printf("%s: %s; %s\n", n.Node.Name, clibase.SanitizeLine(network.Problem), clibase.SanitizeLine(network.Remedy))
		}
		for _, trouble := range health.DescribeDeviceProblems(n.GetNode()) {
			a.Printf("%s\n", clibase.SanitizeLine(trouble))
		}
		if isNamed && n.RemovalLoss != nil {
			a.Printf("%s\n", formatRemovalLoss(n.Node, n.RemovalLoss))
		} else if staying := formatStayingData(n.Node.GetName(), n.RemovalLoss); staying != "" {
			a.Printf("%s\n", staying)
		}
		jobview.ShowEvents(a, n.Events)
	}
}

func nodeTable(nodes *pb.ListNodesResponse) *clibase.Table {
	t := &clibase.Table{Header: []string{"NAME", "STATE", "CPU", "MEM", "DISK", "GPUS", "ENGINE", "TASKS", "ADDR"},
		OptionalColumns: []int{4, 6}}
	labelled := slices.ContainsFunc(nodes.Nodes, func(n *pb.NodeView) bool { return len(n.GetNode().GetLabels()) > 0 })
	if labelled {
		t.Header = append(t.Header, "LABELS")
	}
	showSandbox := nodes.MultiUser && len(jobview.CountSandboxProblems(nodes.Nodes)) > 0
	if showSandbox {
		t.Header = append(t.Header, "SANDBOX")
	}
	versions := map[string]bool{}
	for _, n := range nodes.Nodes {
		versions[n.GetNode().GetVersion()] = true
	}
	if len(versions) > 1 { // an upgrade is in progress
		t.Header = append(t.Header, "VERSION")
	}
	byName := slices.SortedStableFunc(slices.Values(nodes.Nodes), func(x, y *pb.NodeView) int {
		return strings.Compare(x.GetNode().GetName(), y.GetNode().GetName())
	})
	for i, n := range byName {
		node, acct := n.GetNode(), n.GetAccount()
		state := clibase.EnumDisplayName(node.GetState().String(), "NODE_STATE_")
		shown := clibase.TableCell{Text: state, Color: clibase.StateColor(state)}
		if n.GetToCopy() != nil {
			shown = clibase.TableCell{Text: state + ", draining", Color: clibase.ColorYellow}
		} else if node.GetDrain() != nil {
			shown = clibase.TableCell{Text: state + ", drained", Color: clibase.ColorYellow}
		} else if node.GetUnfit() != "" {
			shown = clibase.TableCell{Text: state + ", unfit", Color: clibase.ColorYellow}
		} else if node.GetUnreached() != "" {
			shown = clibase.TableCell{Text: state + ", outbound only", Color: clibase.ColorYellow}
		}
		if n.Ephemeral {
			shown.Text += ", ephemeral"
		}
		name := cmp.Or(node.GetName(), node.GetId())
		if i > 0 && byName[i-1].GetNode().GetName() == name || i+1 < len(byName) && byName[i+1].GetNode().GetName() == name {
			name += " (" + node.GetId() + ")"
		}
		row := []clibase.TableCell{clibase.PlainCell(name), shown,
			clibase.PlainCell(clibase.FormatMilli(acct.GetCpuAllocated()) + "/" + clibase.FormatMilli(node.GetCpuMilli())),
			clibase.PlainCell(humanize.CompactBytes(acct.GetMemoryAllocated()) + "/" + humanize.CompactBytes(node.GetMemoryBytes())),
			clibase.PlainCell(formatNodeDisk(acct)), clibase.PlainCell(jobview.FormatNodeGPUs(n)), containerRuntimeCell(node.GetEngine()), clibase.PlainCell(fmt.Sprint(n.Tasks)), clibase.PlainCell(node.GetAddr())}
		if labelled {
			row = append(row, clibase.PlainCell(clibase.FormatLabels(node.GetLabels())))
		}
		if showSandbox {
			row = append(row, jobview.SandboxCell(n))
		}
		if len(versions) > 1 {
			row = append(row, clibase.PlainCell(cmp.Or(node.GetVersion(), "-")))
		}
		t.AddRow(row...)
	}
	return t
}

// formatNodeDisk formats disk space as allocated/capacity, or "-" if the node does not account for
// disk space.
func formatNodeDisk(a *pb.NodeAccount) string {
	if a.GetDiskCapacity() == 0 {
		return "-"
	}
	return humanize.CompactBytes(a.DiskAllocated) + "/" + humanize.CompactBytes(a.DiskCapacity)
}

// drainUserField returns the field with the user who drained a node, or nil.
func drainUserField(n *pb.NodeView) *string {
	if d := n.GetNode().GetDrain(); d != nil {
		return &d.User
	}
	return nil
}

// formatNodeDrain describes a drained node: who drained it, why, and what happens to the remaining
// tasks and content.
func formatNodeDrain(a *clibase.App, n *pb.NodeView) string {
	d := n.GetNode().GetDrain()
	text := fmt.Sprintf("%s: drained since %s", n.Node.Name, a.FormatLocalTime(d.SinceMs))
	if d.User != "" {
		text += " by " + d.User
	}
	if d.Reason != "" {
		text += ": " + clibase.SanitizeLine(d.Reason)
	}
	switch {
	case n.Tasks > 0 && n.Node.Departure != nil:
		text += fmt.Sprintf("; stopping %s", humanize.Plural(int(n.Tasks), "task"))
	case n.Tasks > 0 && d.StopAtMs > 0:
		text += fmt.Sprintf("; %s will be stopped at %s", humanize.Plural(int(n.Tasks), "task"), a.FormatLocalTime(d.StopAtMs))
	case n.Tasks > 0:
		text += fmt.Sprintf("; %s still running", humanize.Plural(int(n.Tasks), "task"))
	case n.ToCopy != nil:
	case len(removal.DescribeWork(n.RemovalLoss)) > 0:
		text += "; " + strings.Join(removal.DescribeWork(n.RemovalLoss), "; ")
	case len(removal.DescribeMovingData(n.RemovalLoss)) > 0:
		text += "; no node in service has a copy of " + clibase.SanitizeLine(strings.Join(removal.DescribeMovingData(n.RemovalLoss), "; "))
	default:
		text += "; the drain is complete"
	}
	if n.ToCopy != nil {
		text += "\n" + formatContentToCopy(n.Node.Name, n.ToCopy)
	}
	return text
}

// containerRuntimeCell returns the cell for a node's container runtime. A runtime with a socket but
// no kind was detected earlier and is currently unreachable.
func containerRuntimeCell(e *pb.ContainerEngine) clibase.TableCell {
	if e.GetKind() == "" && e.GetSocket() != "" {
		return clibase.TableCell{Text: "unreachable", Color: clibase.ColorYellow}
	}
	if e.GetSandboxArchitecture() != "" {
		return clibase.PlainCell(strings.TrimSuffix("llmos,"+e.Kind, ","))
	}
	return clibase.PlainCell(cmp.Or(e.GetKind(), "-"))
}

func nodeNotFoundError(name string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no node %q", name).Hint("to list the nodes, run: llmos nodes")
}

// nodesRemoveCommand returns the `llmos nodes rm` command.
func nodesRemoveCommand(a *clibase.App) *cobra.Command {
	var revoke, force bool
	cmd := &cobra.Command{Use: "rm NODE", Short: "Remove a node from the cluster",
		Args: clibase.RequireArgCount(1, 1, "the name or ID of one node"),
		Long: `Remove a node from the cluster, and release the resources that are still allocated to its lost
tasks. Run this command only after the host is shut down or permanently lost. You cannot remove a
node that has running tasks.

If the node has the only copy of some data, the command lists that data and does not remove the
node. Use --force to remove the node and accept the loss. With --force, the node of a pool can still
be connected, and the pool deletes its host.

A removed node rejoins the cluster if its agent reconnects. To prevent the node from rejoining
without a new token, use --revoke. The revocation takes effect immediately, even if the removal
needs --force.`,
		Example: "  llmos nodes rm gpu-17\n  llmos nodes rm gpu-17 --force\n  llmos nodes rm gpu-17 --revoke"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&revoke, "revoke", false, "also revoke the agent's certificate, for example because the host is compromised")
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if it has the only copy of some data")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := s.RemoveNode(ctx, &pb.RemoveNodeRequest{NodeId: args[0], Revoke: revoke, Force: force})
			if err != nil {
				return err
			}
			a.Printf("removed node %s\n", args[0])
			if resp.LastCopies != nil {
				a.Eprintf("no ready node has a copy of %s\n", clibase.SanitizeLine(humanize.Content(resp.LastCopies)))
			}
			if lost := removal.DescribeStayingData(resp.RemovalLoss); len(lost) > 0 {
				a.Eprintf("only that node has %s\n", clibase.SanitizeLine(strings.Join(lost, "; ")))
			}
			if revoke {
				a.Eprintf("the agent's certificate is revoked; to rejoin, the agent needs a new token from: llmos token create --role agent\n")
			} else {
				a.Eprintf("the node rejoins the cluster if its agent reconnects; to prevent a node from rejoining, use: llmos nodes rm NODE --revoke\n")
			}
			return nil
		})
	}
	return cmd
}
