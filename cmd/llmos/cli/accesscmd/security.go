package accesscmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// maxObjectsShown is the number of affected objects that the text output lists for one finding.
const maxObjectsShown = 10

// SecurityCommand returns the command llmos security.
func SecurityCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "security", Short: "Check whether the cluster is safe for several teams",
		Args:    clibase.RequireArgCount(0, 0, "the subcommand check"),
		Example: "  llmos security check",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(securityCheckCommand(a))
	return cmd
}

func securityCheckCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "check", Short: "List the cluster's security gaps and their fixes", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Check the servers, nodes, queues, credentials and artifacts against the security checklist for
teams that do not trust each other. The command changes nothing, and requires the admin role.

Each finding is a gap or a note, and has a stable ID and a fix. Words in capitals in a fix, such as
FILE, are placeholders. An unreachable server or node is a gap, because its settings are unknown.

The exit code is 1 if the cluster has a gap. Notes do not affect the exit code.`,
		Example: "  llmos security check\n  llmos security check -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				report, err := s.CheckSecurity(ctx, &pb.CheckSecurityRequest{})
				if err != nil {
					return err
				}
				if err := a.PrintResult(&f, report, func() { showSecurityReport(a, report) }); err != nil {
					return err
				}
				if report.Gaps > 0 {
					return clibase.ExitStatus(clibase.ExitFailed)
				}
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func showSecurityReport(a *clibase.App, report *pb.SecurityReport) {
	t := a.StdoutColorizer()
	for _, f := range report.Findings {
		label := t.Colorize(clibase.ColorRed, "GAP ")
		if f.Severity == pb.SecuritySeverity_SECURITY_SEVERITY_NOTE {
			label = t.Colorize(clibase.ColorYellow, "NOTE")
		}
		a.Printf("%s  %s\n      %s\n", label, f.Id, f.Problem)
		if f.ObjectCount > 0 {
			a.Printf("      %s: %s\n", humanize.Plural(f.ObjectCount, f.ObjectKind), formatAffectedObjects(f))
		}
		a.Printf("      Fix: %s\n", f.Fix)
		for _, command := range f.Commands {
			a.Printf("        %s\n", clibase.SanitizeLine(command))
		}
		a.Printf("\n")
	}
	notes := humanize.Plural(report.Notes, "note")
	if report.Gaps == 0 {
		a.Printf("%s: no gaps, %s\n", t.Colorize(clibase.ColorGreen, "passed"), notes)
	} else {
		a.Printf("%s: %s, %s; apply the fixes, and then run the check again\n", t.Colorize(clibase.ColorRed, "failed"), humanize.Plural(report.Gaps, "gap"), notes)
	}
}

func formatAffectedObjects(f *pb.SecurityFinding) string {
	shown := f.Objects[:min(len(f.Objects), maxObjectsShown)]
	text := clibase.SanitizeLine(strings.Join(shown, ", "))
	if more := int(f.ObjectCount) - len(shown); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
