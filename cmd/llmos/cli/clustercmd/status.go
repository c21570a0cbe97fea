package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport"
)

// StatusCommand returns the command llmos status.
func StatusCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var local, events bool
	cmd := &cobra.Command{
		Use: "status", Short: "Show the cluster's health and servers", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Show the cluster's leader, the state of each server, and the number of nodes, GPUs and jobs.
The command also lists checkpoints and artifacts that are lost, unavailable or under-replicated,
lists the nodes that are unfit or whose site hooks fail, and counts the nodes that lack a full task sandbox.

The exit code is 1 if the cluster state fails an internal consistency check.`,
		Example: "  llmos status\n  llmos status --local --server 10.0.0.2:7300",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				status, err := s.GetStatus(ctx, &pb.GetStatusRequest{Local: local, Events: events})
				if err != nil {
					return err
				}
				noteOutdatedLeader(status.Upgrade, status.Servers)
				if err := a.PrintResult(&f, status, func() {
					if ShowStatus(a, status); s.TaskSocket == "" {
						a.PrintData("\nif the cluster uses single sign-on, log in with: llmos login %s\n", loginAddress(s))
					}
				}); err != nil {
					return err
				}
				if status.InvariantFault != "" {
					return clibase.ExitStatus(clibase.ExitFailed)
				}
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	cmd.Flags().BoolVar(&local, "local", false, "show the contacted server's own view of the cluster, which works without a leader")
	cmd.Flags().BoolVar(&events, "events", false, "also show recent cluster events, such as changes to API keys, queues and reservations")
	return cmd
}

// loginAddress returns the HOST:PORT#FINGERPRINT address for SSO logins.
func loginAddress(s *clibase.Session) string {
	known := s.Creds.TrustedCAs()
	return s.Servers()[0] + "#" + transport.Pin(transport.ComputeCAPin(known[len(known)-1])).String()
}

// ShowStatus prints the output of llmos status.
func ShowStatus(a *clibase.App, s *pb.ClusterStatus) {
	t := a.StdoutColorizer()
	line := func(name, text string) {
		a.Printf("%s %s\n", t.Colorize(clibase.StyleFaint, fmt.Sprintf("%-9s", name)), text)
	}
	cluster := s.ClusterId
	if s.Name != "" {
		cluster += " (" + s.Name + ")"
	}
	line("cluster", cluster)
	if s.LeaderId == "" {
		line("leader", t.Colorize(clibase.ColorRed, "none: a majority of the servers is not reachable (no quorum)"))
	} else {
		line("leader", fmt.Sprintf("%s at %s, term %d", s.LeaderId, s.LeaderAddr, s.Term))
	}
	line("nodes", fmt.Sprintf("%d of %d ready", s.NodesReady, s.NodesTotal))
	for _, text := range formatUnfitNodes(s) {
		line("unfit", t.Colorize(clibase.ColorYellow, text))
	}
	if summary := jobview.SandboxSummary(a, s.SandboxProblems, s.MultiUser); summary != "" {
		line("sandbox", summary)
	}
	for _, text := range jobview.FormatHookStatus(s.Hooks) {
		line("hooks", t.Colorize(clibase.ColorYellow, text))
	}
	line("devices", fmt.Sprintf("%d of %d free", s.DevicesFree, s.DevicesTotal))
	for _, p := range s.Pools {
		if line("pool", p.Spec.Name+": "+formatPoolHosts(p)); p.Problem != "" {
			line("pool", t.Colorize(clibase.ColorRed, p.Spec.Name+": "+clibase.SanitizeLine(p.Problem)))
		}
	}
	line("jobs", fmt.Sprintf("%d running, %d pending", s.JobsRunning, s.JobsPending))
	if lost := s.GetContent().GetLost(); lost != nil {
		line("data", t.Colorize(clibase.ColorRed, "lost: "+clibase.SanitizeLine(humanize.Content(lost))+"; push the same files again, or delete the versions with: llmos data rm"))
	}
	if away := s.GetContent().GetUnavailable(); away != nil {
		line("data",
			t.Colorize(clibase.ColorRed, "unavailable, all copies are on unreachable nodes: "+clibase.SanitizeLine(humanize.Content(away))))
	}
	if few := s.GetContent().GetUnderReplicated(); few != nil {
		line("data", t.Colorize(clibase.ColorYellow, "under-replicated: "+clibase.SanitizeLine(humanize.Content(few))))
	}
	if n := s.GetContent().GetCheckpointsLost(); n > 0 {
		line("data", humanize.Plural(n, "checkpoint")+" lost since the cluster was created")
	}
	if u := s.Upgrade; u != nil && (u.WaitsFor != "" || u.StateVersionNext > u.StateVersion) {
		line("upgrade", formatUpgradeStatus(u))
	}
	if s.ClockAheadMs != 0 {
		off := (time.Duration(s.ClockAheadMs) * time.Millisecond).Round(time.Second)
		line("clock", t.Colorize(clibase.ColorRed, fmt.Sprintf("the leader's clock differs by %s from most other clocks, so the cluster uses the majority's time; synchronize the leader's clock with NTP", off)))
	}
	if len(s.Gateways) > 0 {
		line("gateways", strings.Join(s.Gateways, ", "))
	}
	if s.InvariantFault != "" {
		line("state", t.Colorize(clibase.ColorRed, s.InvariantFault))
	} else {
		line("state", fmt.Sprintf("consistency checks passed at Raft index %d", s.AppliedIndex))
	}
	if len(s.Servers) > 0 {
		a.Printf("\n")
		a.PrintTable(serverTable(s))
		a.Printf("%s", formatServerWarnings(s.Servers))
	}
	jobview.ShowEvents(a, s.Events)
}

// formatUnfitNodes returns a line for each listed node, and a line that counts the other unfit nodes.
func formatUnfitNodes(s *pb.ClusterStatus) (lines []string) {
	for _, n := range s.UnfitNodes {
		lines = append(lines, clibase.SanitizeLine(n.Name+" accepts no new tasks: "+n.Reason))
	}
	if more := int(s.NodesUnfit) - len(lines); more > 0 {
		lines = append(lines, "and "+humanize.Plural(more, "other node")+"; to list all nodes, run: llmos nodes")
	}
	return lines
}

func serverTable(s *pb.ClusterStatus) *clibase.Table {
	t := &clibase.Table{Header: []string{"SERVER", "ADDR", "ROLE", "STATE", "APPLIED", "VERSION"}}
	for _, server := range s.Servers {
		role := "learner"
		switch {
		case server.Leader:
			role = "leader"
		case server.Voter:
			role = "voter"
		case server.Unreached != "":
			role = "joining"
		}
		state := clibase.TableCell{Text: "reachable", Color: clibase.ColorGreen}
		if !server.Reachable {
			state = clibase.TableCell{Text: "unreachable", Color: clibase.ColorRed}
		}
		applied := "-"
		if server.AppliedIndex > 0 {
			applied = fmt.Sprint(server.AppliedIndex)
		}
		t.AddRow(clibase.PlainCell(server.Id), clibase.PlainCell(server.Addr), clibase.PlainCell(role), state, clibase.PlainCell(applied), clibase.PlainCell(cmp.Or(server.Version, "-")))
	}
	return t
}

// formatServerWarnings returns one line for each joining server that peers cannot reach, and for
// each server that has lost audit entries.
func formatServerWarnings(servers []*pb.ServerStatus) string {
	var b strings.Builder
	for _, v := range servers {
		if v.Unreached != "" {
			fmt.Fprintf(&b, "server %s has joined but is not a Raft member yet: other servers cannot connect to %s (%s); allow inbound TCP and UDP on that port, or start the server with --advertise ADDRESS\n", v.Id, v.Addr, v.Unreached)
		}
		if v.AuditLost > 0 {
			fmt.Fprintf(&b, "server %s has failed to write %d audit log entries since it started; see the server's log for the cause\n", v.Id, v.AuditLost)
		}
	}
	return b.String()
}
