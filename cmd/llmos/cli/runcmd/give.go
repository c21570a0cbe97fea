package runcmd

import (
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// GiveCommand returns the `llmos give` command.
func GiveCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "give JOB USER", Short: "Transfer ownership of a job to another user", Args: clibase.RequireArgCount(2, 2, "a job and a user name"),
		Long: `Transfer ownership of a job, a service or a cron job to another user. The ownership change includes
the jobs of an array, and the current and future runs of a cron job. Running jobs are not
interrupted.

You must be the job's owner or an operator of the job's queue. The new owner must be a member of the
job's queue. The job does not gain any rights that its previous owner lacks.`,
		Example: "  llmos give train-1 bob"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewAccessServiceClient(s).GiveJob(ctx, &pb.GiveJobRequest{JobId: args[0], Person: args[1]})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { a.Printf("%s is now owned by %s\n", resp.JobId, resp.Name) })
		})
	}
	return cmd
}
