package accesscmd

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
	"llmos/server/auth"
)

// AccessCommand returns the `llmos access` command.
func AccessCommand(a *clibase.App) *cobra.Command {
	return clibase.NewParentCommand("access", "Manage the access policy (RBAC and SSO) as a file", accessApplyCommand(a), accessShowCommand(a), accessCloseCommand(a))
}

func accessApplyCommand(a *clibase.App) *cobra.Command {
	var dry, giveUp bool
	cmd := &cobra.Command{Use: "apply FILE", Short: "Replace the access policy with a policy file", Args: clibase.RequireArgCount(1, 1, "one file, or - for standard input"),
		Long: `Replace the cluster's access policy with a YAML file, and print every change to the roles, grants,
tests and provider. The access policy contains all role grants and the single sign-on (OIDC)
settings.

If FILE is "-", the command reads standard input.

llmos rejects the file and changes nothing in these cases:
  - The file is invalid.
  - A permission test in the file's "tests" section fails.
  - The file grants a role to no user or to an unknown user.
  - The file leaves the cluster without an administrator.

Run "llmos access show" to print the current policy in the same format.`,
		Example: "  llmos access apply access.yaml --dry-run\n  llmos access apply access.yaml"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().BoolVar(&dry, "dry-run", false, "print the changes without applying them")
	addGiveUpAdminFlag(cmd, &giveUp)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		src, err := readAccessPolicy(cmd.Context(), a, args[0])
		if unreadable := (*fs.PathError)(nil); errors.As(err, &unreadable) {
			return clibase.InvalidInputf("%w", err)
		} else if err != nil {
			return auth.WithFilePosition(args[0], err)
		}
		policy, err := auth.ParsePolicyFile(args[0], src)
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).SetAccess(ctx, &pb.SetAccessRequest{Policy: policy, DryRun: dry, GiveUpAdmin: giveUp})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showAccessChanges(a, resp) })
		})
	}
	return cmd
}

func readAccessPolicy(ctx context.Context, a *clibase.App, name string) ([]byte, error) {
	if name == "-" {
		in := open.Stream(ctx, a.In, auth.MaxPolicyFileBytes)
		defer in.Close()
		return io.ReadAll(in)
	}
	return open.ReadFile(ctx, name, auth.MaxPolicyFileBytes)
}

func accessShowCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "show", Short: "Print the current access policy as YAML", Args: clibase.RequireArgCount(0, 0, "no arguments"), Example: "  llmos access show > access.yaml"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			policy, err := pb.NewAccessServiceClient(s).GetAccess(ctx, &pb.GetAccessRequest{})
			if err != nil {
				return err
			}
			text, err := auth.FormatPolicyFile(policy)
			if err != nil {
				return err
			}
			return a.PrintResult(&output, policy, func() { a.PrintData("%s", text) })
		})
	}
	return cmd
}

func accessCloseCommand(a *clibase.App) *cobra.Command {
	var dry bool
	cmd := &cobra.Command{Use: "close", Short: "Reject old user certificates that belong to no known user", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Reject user certificates that do not belong to a user listed by "llmos user ls".

An anonymous user certificate, which belongs to no named user, has administrator access. This
command ends that access. After you run this command, users who are not listed need a new token to
log in. Listed users keep their roles. After you run this command, every new user token must name a
user (llmos token create --for NAME).`,
		Example: "  llmos access close --dry-run\n  llmos access close"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().BoolVar(&dry, "dry-run", false, "print the changes without applying them")
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).CloseAccess(ctx, &pb.CloseAccessRequest{DryRun: dry})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showAccessChanges(a, resp) })
		})
	}
	return cmd
}

// showAccessChanges prints the effects and warnings of an access policy change.
func showAccessChanges(a *clibase.App, c *pb.AccessChanges) {
	for _, line := range c.Changes {
		a.Printf("%s\n", line)
	}
	for _, line := range c.Doubts {
		a.Eprintf("warning: %s\n", line)
	}
	switch {
	case len(c.Changes) == 0:
		a.Eprintf("no changes\n")
	case c.Index == 0:
		a.Eprintf("dry run: no changes were applied\n")
	}
}
