package accesscmd

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	pb "llmos/proto/llmos/v1"
)

// LogoutCommand returns the `llmos logout` command.
func LogoutCommand(a *clibase.App) *cobra.Command {
	var local bool
	cmd := &cobra.Command{Use: "logout", Short: "Log out of a cluster", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Revoke the login that is stored on this machine, and delete its credentials. Your jobs keep running,
and your logins on other machines stay valid. The cluster's last administrator cannot log out.

To log in again, you need a new token or single sign-on.`,
		Example: "  llmos logout\n  llmos logout --local"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&local, "local", false, "delete the credentials without contacting the cluster; a copy of the credentials stays valid")
	cmd.RunE = func(*cobra.Command, []string) error {
		if a.Getenv(clibase.TokenEnvVar) != "" {
			return clibase.InvalidInputf("cannot log out: %s is set, so the CLI uses that token instead of a login", clibase.TokenEnvVar).Hint("unset %s, or revoke the token with: llmos token revoke ID", clibase.TokenEnvVar)
		}
		dir, err := a.ContextDir(&c)
		if err != nil {
			return err
		}
		config, _, err := credentials.Load(dir)
		if err != nil {
			return err
		}
		if !local {
			err := a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				_, err := pb.NewAccessServiceClient(s).RevokeCredential(ctx, &pb.RevokeCredentialRequest{})
				return err
			})
			if err != nil {
				a.Eprintf("You are still logged in. To delete the credentials without revoking them, run: llmos logout --local\n")
				return err
			}
		}
		if err := credentials.Remove(dir); err != nil {
			return err
		}
		a.Printf("Logged out of cluster %s.\n", config.ClusterID)
		return nil
	}
	return cmd
}
