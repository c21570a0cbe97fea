package servecmd

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobsubmit"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

// RollbackCommand returns the command llmos rollback.
func RollbackCommand(a *clibase.App) *cobra.Command {
	o := &serveFlags{}
	cmd := &cobra.Command{
		Use: "rollback SERVICE", Short: "Roll back a service to its previous revision", Args: clibase.RequireArgCount(1, 1, "one service"), Example: "  llmos rollback chat",
		Long: `Roll back a service to the revision that ran before the last "llmos serve" update.

If the update is still in progress, llmos keeps the old replicas and removes the new replicas. If
the update is complete, llmos replaces the replicas in a rolling update. In-flight requests finish
before a replica stops.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.OpenSession(cmd.Context(), &o.conn)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			ctx, cancel := context.WithTimeout(cmd.Context(), o.conn.Timeout)
			defer cancel()
			spec, err := serviceupdate.PreviousSpec(ctx, s, args[0])
			if err != nil {
				return s.DiagnoseError(err)
			}
			return deployServiceRevision(cmd.Context(), a, s, o, &jobsubmit.Submission{Specs: []*pb.JobSpec{spec}}, proto.CloneOf(spec))
		},
	}
	o.addFlags(cmd)
	return cmd
}
