package servecmd

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// ScaleCommand returns the command llmos scale.
func ScaleCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "scale SERVICE REPLICAS", Short: "Set a service's replica count or autoscaling range", Args: clibase.RequireArgCount(2, 2, "a service and a replica count or range"),
		Long: `Set the number of replicas of a service. REPLICAS is a fixed count or an autoscaling range:
  4     Always run 4 replicas.
  1..8  Autoscale between 1 and 8 replicas, based on load.
  0..8  Autoscale, and scale to zero when idle. The next request starts a replica.

When a service scales down, each replica finishes its in-flight requests before it stops.`,
		Example: "  llmos scale chat 4\n  llmos scale chat 1..8",
		RunE: func(cmd *cobra.Command, args []string) error {
			low, high, err := jobspec.ParseReplicas(args[1])
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ScaleService(ctx, &pb.ScaleServiceRequest{JobId: args[0], ReplicasMin: low, ReplicasMax: high})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					a.Printf("scaled %s to %s\n", cmp.Or(resp.JobId, args[0]), jobview.FormatReplicaRange(&pb.ServiceSpec{ReplicasMin: low, ReplicasMax: high}))
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}
