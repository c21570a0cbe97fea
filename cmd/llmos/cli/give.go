package cli

import (
	"context"

	"github.com/spf13/cobra"

	pb "llmos/proto/llmos/v1"
)

// giveCommand returns the `llmos give` command.
func giveCommand(a *app) *cobra.Command {
	cmd := &cobra.Command{Use: "give JOB USER", Short: "Transfer ownership of a job to another user", Args: requireArgCount(2, 2, "a job and a user name"),
		Long: `Transfer ownership of a job, a service or a cron job to another user. The ownership change includes
the jobs of an array, and the current and future runs of a cron job. Running jobs are not
interrupted.

You must be the job's owner or an operator of the job's queue. The new owner must be a member of the
job's queue. The job does not gain any rights that its previous owner lacks.`,
		Example: "  llmos give train-1 bob"}
	var c connectionFlags
	var output outputFormat
	c.addFlags(cmd)
	output.addFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
			resp, err := pb.NewAccessServiceClient(s).GiveJob(ctx, &pb.GiveJobRequest{JobId: args[0], Person: args[1]})
			if err != nil {
				return err
			}
			return a.printResult(&output, resp, func() { a.printf("%s is now owned by %s\n", resp.JobId, resp.Name) })
		})
	}
	return cmd
}
