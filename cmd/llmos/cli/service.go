package cli

import (
	"os"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/daemonconfig"
	"llmos/cmd/llmos/daemonutil"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// serviceCommand returns the `llmos service` command.
func (a *app) serviceCommand() *cobra.Command {
	const agentExample = "agent --join 10.0.0.1:7300 --token TOKEN"
	// Cobra validates arguments only for a command that has a run function.
	showHelp := func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	example := "  llmos service install " + agentExample
	top := &cobra.Command{Use: "service", Short: "Install the llmos server or agent as a systemd unit", Args: requireArgCount(0, 0, "the subcommand install"), Example: example, RunE: showHelp,
		Long: `Install the llmos server or agent as a systemd unit, so that the daemon starts at boot and restarts
after a failure.

To deploy a model as a service on the cluster, see "llmos serve".`}
	install := &cobra.Command{
		Use: "install", Short: "Install and start a systemd unit for the server or agent",
		Long: `Install the llmos server or agent as a systemd unit that starts at boot. You must run this command
as root.

Pass the same flags as for the first start of "llmos server" or "llmos agent". llmos starts the
daemon once and saves the flags in the daemon's data directory. If the daemon starts successfully,
llmos enables and starts the unit.`,
		Args: requireArgCount(0, 0, "the subcommand server or agent"), Example: example, RunE: showHelp,
	}
	top.AddCommand(install)
	server, agent := &serverFlags{}, &agentFlags{}
	install.AddCommand(a.serviceInstallCommand("server", "server --bootstrap --listen 10.0.0.1:7300", &server.processFlags, server.addFlags),
		a.serviceInstallCommand("agent", agentExample, &agent.processFlags, agent.addFlags))
	return top
}

// serviceInstallCommand returns the `llmos service install server` or `llmos service install agent`
// command. addFlags registers the flags of that process.
func (a *app) serviceInstallCommand(kind, example string, p *processFlags, addFlags func(*cobra.Command)) *cobra.Command {
	cmd := &cobra.Command{Use: kind, Short: "Install and start the llmos-" + kind + " systemd unit", Args: requireArgCount(0, 0, "no arguments"), Example: "  llmos service install " + example}
	addFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if os.Geteuid() != 0 {
			return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "installing a systemd unit requires root privileges").Hint("run the command with sudo")
		}
		dir, err := p.resolveDataDir(a, kind)
		if err != nil {
			return err
		}
		self, err := os.Executable()
		if err != nil {
			return err
		}
		s := &daemonutil.SystemdService{Kind: kind, Executable: self, Args: daemonconfig.ExplicitFlagArgs(cmd.Flags(), "data-dir"), DataDir: dir, Out: a.errOut}
		return s.Install(cmd.Context())
	}
	return cmd
}
