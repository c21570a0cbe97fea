//go:build linux

package daemon

import (
	"github.com/spf13/cobra"

	"llmos/agent"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/datadir"
)

func (c *Commands) agentReadyCommand() *cobra.Command {
	var p processFlags
	cmd := &cobra.Command{
		Use: "ready", Short: "Check that this host's agent has registered its node", Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Long: `Exit with code 0 if the agent is running, and has registered its node with the servers since it
started. Otherwise, exit with code 5. A later outage of the servers does not change the result.

Use the command as a readiness probe. Run it as the agent's user. It needs no cluster credentials.`,
		Example: "  sudo llmos agent ready",
		RunE: func(*cobra.Command, []string) error {
			dataDir, err := p.resolveDataDir(c, "agent")
			if err != nil {
				return err
			}
			isRegistered, err := agent.IsRegistered(dataDir)
			if err != nil {
				return datadir.UnusableError(dataDir, err)
			}
			if !isRegistered {
				return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no agent with the data directory %s has registered its node", dataDir).
					Hint("start the agent, or check its log")
			}
			c.Printf("the agent has registered its node\n")
			return nil
		},
	}
	cmd.Flags().StringVar(&p.dataDir, "data-dir", "", agentDataDirUsage)
	daemonconfig.BindEnv(cmd.Flags(), "data-dir", "LLMOS_DATA_DIR")
	return cmd
}
