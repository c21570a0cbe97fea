package clustercmd

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// RepairCommand returns the command llmos repair.
func RepairCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "repair NODE [DEVICE]", Short: "Return a repaired node or GPU to service", Args: clibase.RequireArgCount(1, 2, "a node and an optional device"),
		Long: `Mark a node or one of its GPUs as repaired, so that the scheduler uses the hardware again. DEVICE is
a GPU's index or ID.

The command clears the recorded NVIDIA Xid errors. Rebooting the host also clears Xid errors. If you
omit DEVICE, the command also clears a failed "llmos test" result and the failures of the node's
prolog and epilog, and repeats the node's health check.

The command does not reset the GPU. If the GPU needs a reset, reset the GPU first.`,
		Example: "  llmos repair gpu-17\n  llmos repair gpu-17 3",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &pb.RepairNodeRequest{NodeId: args[0]}
			if len(args) > 1 {
				req.DeviceId = args[1]
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.RepairNode(ctx, req)
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					for _, text := range resp.Cleared {
						a.Printf("%s: cleared: %s\n", args[0], text)
					}
					if len(resp.Cleared) == 0 {
						a.Printf("%s has no recorded errors to clear\n", strings.Join(args, " "))
					}
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}
