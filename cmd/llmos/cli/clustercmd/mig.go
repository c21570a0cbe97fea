package clustercmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/agent/device"
	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// migTimeout limits a MIG reconfiguration. The driver takes several seconds per slice.
const migTimeout = 150 * time.Second

// MIGCommand returns the command llmos mig.
func MIGCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "mig NODE GPU PROFILES", Short: "Partition a GPU into MIG instances, or disable MIG", Args: clibase.RequireArgCount(3, 3, "a node, a GPU and a list of MIG profiles"),
		Long: `Partition an NVIDIA GPU into Multi-Instance GPU (MIG) instances. The new instances replace the GPU's
existing instances.

The GPU argument is a GPU index or UUID. PROFILES is a comma-separated list of MIG profiles, such as
1g.10gb,3g.40gb. A count prefix repeats a profile, as in 7x1g.10gb. Set PROFILES to "whole" to
disable MIG.

The GPU must not be allocated to a task. The node's agent must run with --allow-mig.`,
		Example: "  llmos mig gpu-17 0 7x1g.10gb\n  llmos mig gpu-17 0 3g.40gb,2g.20gb\n  llmos mig gpu-17 0 whole",
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &pb.DivideGPURequest{NodeId: args[0], DeviceId: args[1]}
			if args[2] != "whole" {
				profiles, err := device.ParseMIGProfiles(args[2])
				if err != nil {
					return clibase.InvalidInputf("%w", err).At("PROFILES", 0).Hint("use a list such as 1g.10gb,3g.40gb or 7x1g.10gb, or use whole to disable MIG")
				}
				req.Profiles = profiles
			}
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.DivideGPU(ctx, req)
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					a.Printf("%s: GPU %s now provides these devices:\n", args[0], args[1])
					for _, d := range resp.Devices {
						a.Printf("  %s\n", strings.TrimSpace(fmt.Sprintf("%s %s %s", d.Id, d.Model, d.MigProfile)))
					}
				})
			})
		},
	}
	c.AddFlags(cmd)
	c.SetDefaultTimeout(cmd, migTimeout)
	f.AddFlag(cmd)
	return cmd
}
