//go:build linux

package daemon

import (
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"llmos/agent/taskenv"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Service returns the `llmos service` command.
func (c *Commands) Service() *cobra.Command {
	const agentExample = "agent --join 10.0.0.1:7300 --token-file agent.token"
	// Cobra validates arguments only for a command that has a run function.
	showHelp := func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	example := "  llmos service install " + agentExample
	top := &cobra.Command{Use: "service", Short: "Install or uninstall the systemd unit of the llmos server or agent", Args: cmdutil.RequireArgCount(0, 0, "the subcommand install or uninstall"), Example: example, RunE: showHelp,
		Long: `Install the llmos server or agent as a systemd unit, so that the daemon starts at boot and restarts
after a failure.

To deploy a model as a service on the cluster, see "llmos serve".`}
	install := &cobra.Command{
		Use: "install", Short: "Install and start a systemd unit for the server or agent",
		Long: `Install the llmos server or agent as a systemd unit that starts at boot. You must run this command
as root.

Pass the same flags as for the first start of "llmos server" or "llmos agent". llmos starts the
daemon once and saves the flags in the daemon's data directory. If the daemon starts successfully,
llmos enables and starts the unit.

With --config, llmos links /etc/llmos/server.yaml or /etc/llmos/agent.yaml to that file instead of
saving the flags. If one of those files exists, llmos rejects flags that differ from the file.

You can repeat the command. If the unit is running, llmos restarts the unit only if the flags differ
from the saved settings.`,
		Args: cmdutil.RequireArgCount(0, 0, "the subcommand server or agent"), Example: example, RunE: showHelp,
	}
	top.AddCommand(install, c.serviceUninstallCommand())
	server, agent := &serverFlags{}, &agentFlags{}
	install.AddCommand(c.serviceInstallCommand("server", "server --bootstrap --listen 10.0.0.1:7300", &server.processFlags, server.addFlags, server.addUnitPaths),
		c.serviceInstallCommand("agent", agentExample, &agent.processFlags, agent.addFlags, agent.addUnitPaths))
	return top
}

// serviceInstallCommand returns the `llmos service install server` or `llmos service install agent`
// command. addFlags registers the flags of that process. addUnitPaths adds the paths that the
// process uses in addition to its data directory.
func (c *Commands) serviceInstallCommand(kind, example string, p *processFlags, addFlags func(*cobra.Command), addUnitPaths func(*Commands, *daemonutil.SystemdService) error) *cobra.Command {
	cmd := &cobra.Command{Use: kind, Short: "Install and start the llmos-" + kind + " systemd unit", Args: cmdutil.RequireArgCount(0, 0, "no arguments"), Example: "  llmos service install " + example}
	addFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if os.Geteuid() != 0 {
			return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "installing a systemd unit requires root privileges").Hint("run the command with sudo")
		}
		dir, err := p.resolveDataDir(c, kind)
		if err != nil {
			return err
		}
		self, err := os.Executable()
		if err != nil {
			return err
		}
		// The unit does not get this command's environment, unless the administrator provides it in this file.
		if _, err := os.Stat("/etc/default/llmos-" + kind); err != nil {
			daemonconfig.AdoptEnv(cmd.Flags())
		}
		// The unit passes --data-dir, so a data directory in the settings file has no effect.
		settings, err := daemonutil.LoadSettings(cmd.Context(), cmd.Flags(), daemonutil.SettingsOptions{Kind: kind, ConfigPath: p.config, DataDir: func() (string, error) { return dir, nil }})
		if err != nil {
			return err
		}
		token, err := p.takeJoinToken(c, cmd, dir)
		if err != nil {
			return err
		}
		s := &daemonutil.SystemdService{Kind: kind, Executable: self, Args: daemonconfig.ExplicitFlagArgs(cmd.Flags(), "data-dir", "token", "token-file"), DataDir: dir, Out: c.ErrOut,
			Token: token, Changes: settings.Changes()}
		if settings.IsManaged() {
			s.ManagedSettings = settings.Path
		}
		if p.config != "" {
			if s.ConfigPath, err = c.AbsPath(p.config); err != nil {
				return err
			}
		}
		if err := addUnitPaths(c, s); err != nil {
			return err
		}
		return s.Install(cmd.Context())
	}
	return cmd
}

// addUnitPaths checks that the sandbox of the server's unit can use the paths in the server's flags.
func (o *serverFlags) addUnitPaths(c *Commands, s *daemonutil.SystemdService) error {
	auditFile := o.auditTo
	if auditFile == "journald" {
		auditFile = ""
	}
	for _, p := range []struct{ what, path string }{
		{"the executable", s.Executable}, {"--data-dir", s.DataDir}, {"--config", s.ConfigPath}, {"--backup-store", o.backupStore}, {"--audit-to", auditFile},
		{"--pool-commands", o.poolCommands}, {"--metrics-token-file", o.metricsTokenFile}, {"--web-cert", o.webCert}, {"--web-key", o.webKey}, {"--gateway-cert", o.gateway.cert}, {"--gateway-key", o.gateway.key},
	} {
		if p.path == "" || strings.Contains(p.path, "://") {
			continue
		}
		path, err := c.AbsPath(p.path)
		if err != nil {
			return err
		}
		if err := daemonutil.CheckServerUnitPath(p.what, path); err != nil {
			return err
		}
		if p.what == "--backup-store" || p.what == "--audit-to" {
			s.Writable = append(s.Writable, path)
		}
	}
	return nil
}

func (o *agentFlags) addUnitPaths(c *Commands, s *daemonutil.SystemdService) (err error) {
	s.Mounts, err = o.hostDirs(c)
	return err
}

// hostDirs returns the absolute paths of the directories that the agent's flags name.
func (o *agentFlags) hostDirs(c *Commands) (dirs []string, err error) {
	mounts, err := taskenv.ParseMountDirs(o.allowedMounts)
	if err != nil {
		return nil, cmdutil.ErrorAtField(err, "--allow-mount")
	}
	for _, m := range mounts {
		dirs = append(dirs, m.Path)
	}
	taskMounts, err := taskenv.ParseNodeMounts(o.taskMounts)
	if err != nil {
		return nil, cmdutil.ErrorAtField(err, "--task-mount")
	}
	for _, m := range taskMounts {
		dirs = append(dirs, m.Source)
	}
	for _, dir := range []string{o.sharedDir, o.logStore, o.cacheDir, o.memoryDir} {
		if dir == "" || dir == "none" || strings.Contains(dir, "://") {
			continue
		}
		if dir, err = c.AbsPath(dir); err != nil {
			return nil, err
		}
		dirs = append(dirs, dir)
	}
	return dirs, nil
}

func (c *Commands) serviceUninstallCommand() *cobra.Command {
	return &cobra.Command{
		Use: "uninstall server|agent", Short: "Stop and remove the systemd unit of the server or agent",
		Long: `Stop the llmos server or agent, disable its systemd unit, and delete the unit file that "llmos service
install" wrote. You must run this command as root.

The command keeps the data directory, and the host remains a member of the cluster. Running tasks
continue after the agent stops, so drain the node first.`,
		Args: cmdutil.RequireArgCount(1, 1, "server or agent"), ValidArgs: []string{"server", "agent"}, Example: "  llmos service uninstall agent",
		RunE: func(cmd *cobra.Command, args []string) error {
			if !slices.Contains(cmd.ValidArgs, args[0]) {
				return cmdutil.InvalidInputf("unknown daemon %q", args[0]).Hint("specify server or agent")
			}
			if os.Geteuid() != 0 {
				return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "uninstalling a systemd unit requires root privileges").Hint("run the command with sudo")
			}
			return (&daemonutil.SystemdService{Kind: args[0], Out: c.ErrOut}).Uninstall(cmd.Context())
		},
	}
}
