package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/accesscmd"
	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/clustercmd"
	"llmos/cmd/llmos/cli/datacmd"
	"llmos/cmd/llmos/cli/execcmd"
	"llmos/cmd/llmos/cli/inspectcmd"
	"llmos/cmd/llmos/cli/logscmd"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/cmd/llmos/cli/servecmd"
	"llmos/cmd/llmos/cli/shellcmd"
	"llmos/cmd/llmos/daemon/daemonconfig"
	pb "llmos/proto/llmos/v1"
)

// commandFactory builds a top-level command on demand. Building all commands took 10% of the
// startup time.
type commandFactory struct {
	name  string
	build func(*clibase.App) *cobra.Command
}

// commandGroups lists the sections of the top-level help, in display order.
var commandGroups = []cobra.Group{
	{ID: "run", Title: "Run jobs:"},
	{ID: "inspect", Title: "Inspect jobs:"},
	{ID: "serve", Title: "Serve models:"},
	{ID: "data", Title: "Data:"},
	{ID: "admin", Title: "Administer the cluster:"},
	{ID: "daemons", Title: "Daemons:"},
	{}, // cobra lists commands without a group under "Additional Commands"
}

// commandsByGroup returns the top-level commands by the ID of their help group.
func commandsByGroup() map[string][]commandFactory {
	return map[string][]commandFactory{
		"run": {
			{"run", runcmd.RunCommand},
			{"plan", runcmd.PlanCommand},
			{"stop", runcmd.StopCommand},
			{"rm", runcmd.RemoveCommand},
			{"update", runcmd.UpdateCommand},
			{"wait", runcmd.WaitCommand},
			{"signal", runcmd.SignalCommand},
			{"give", runcmd.GiveCommand},
			{"shell", shellcmd.ShellCommand},
			{"workspace", shellcmd.WorkspaceCommand},
			{"notebook", shellcmd.NotebookCommand},
			{"exec", execcmd.ExecCommand},
			{"attach", execcmd.AttachCommand},
			{"forward", execcmd.ForwardCommand},
			{"ssh-config", execcmd.SSHConfigCommand},
			{"ssh-proxy", execcmd.SSHProxyCommand},
			{"sftp-server", execcmd.SFTPServerCommand},
			{"build-env", buildEnvCommand},
			{"prepare-project", runcmd.PrepareProjectCommand},
		},
		"inspect": {
			{"ps", inspectcmd.PSCommand},
			{"logs", logscmd.LogsCommand},
			{"why", inspectcmd.WhyCommand},
			{"pull", inspectcmd.PullCommand},
			{"top", inspectcmd.TopCommand},
			{"report", inspectcmd.ReportCommand},
			{"forecast", inspectcmd.ForecastCommand},
			{"history", inspectcmd.HistoryCommand},
			{"console", inspectcmd.ConsoleCommand},
			{"runs", inspectcmd.RunsCommand},
			{"tensorboard", inspectcmd.TensorboardCommand},
			{"notify", inspectcmd.NotifyCommand},
		},
		"serve": {
			{"serve", servecmd.ServeCommand},
			{"scale", servecmd.ScaleCommand},
			{"rollback", servecmd.RollbackCommand},
			{"batch", servecmd.BatchCommand},
			{"key", servecmd.KeyCommand},
		},
		"data": {
			{"data", datacmd.DataCommand},
			{"volume", datacmd.VolumeCommand},
			{"checkpoints", datacmd.CheckpointsCommand},
			{"secret", datacmd.SecretCommand},
			{"transfers", datacmd.TransfersCommand},
		},
		"admin": {
			{"status", clustercmd.StatusCommand},
			{"nodes", clustercmd.NodesCommand},
			{"devices", clustercmd.DevicesCommand},
			{"links", clustercmd.LinksCommand},
			{"drain", clustercmd.DrainCommand},
			{"maintain", clustercmd.MaintainCommand},
			{"repair", clustercmd.RepairCommand},
			{"test", clustercmd.TestCommand},
			{"mig", clustercmd.MIGCommand},
			{"xid", clustercmd.XIDCommand},
			{"queue", clustercmd.QueueCommand},
			{"pool", clustercmd.PoolCommand},
			{"reserve", clustercmd.ReserveCommand},
			{"config", clustercmd.ConfigCommand},
			{"simulate", clustercmd.SimulateCommand},
			{"user", accesscmd.UserCommand},
			{"access", accesscmd.AccessCommand},
			{"token", accesscmd.TokenCommand},
			{"keys", accesscmd.KeysCommand},
			{"audit", accesscmd.AuditCommand},
			{"upgrade", clustercmd.UpgradeCommand},
			{"backup", clustercmd.BackupCommand},
			{"resume", clustercmd.ResumeCommand},
			{"security", accesscmd.SecurityCommand},
			{"setup", clustercmd.SetupCommand},
		},
		"daemons": {
			{"dev", devCommand},
			{"server", serverCommand},
			{"agent", agentCommand},
			{"gateway", gatewayCommand},
			{"service", serviceCommand},
			{"slurm", slurmCommand},
			{"debug", clustercmd.DebugCommand},
		},
		"": {
			{"login", accesscmd.LoginCommand},
			{"logout", accesscmd.LogoutCommand},
			{"context", accesscmd.ContextCommand},
			{"whoami", accesscmd.WhoamiCommand},
			{"version", versionCommand},
		},
	}
}

// addSubcommands adds only the command that args names. If args names no known command, it adds all
// commands, for help and suggestions.
func addSubcommands(a *clibase.App, root *cobra.Command, args []string) {
	commands := commandsByGroup()
	for _, only := range []bool{true, false} {
		for _, group := range commandGroups {
			for _, v := range commands[group.ID] {
				if only && (len(args) == 0 || args[0] != v.name) {
					continue
				}
				c := v.build(a)
				c.GroupID = group.ID
				root.AddCommand(c)
			}
		}
		if root.HasSubCommands() {
			return
		}
	}
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, a *clibase.App, args []string) int {
	a.BuildCommand = func(name string) *cobra.Command { return buildNamedCommand(a, name) }
	var err error
	code := a.RunGuarded(ctx, func(ctx context.Context, a *clibase.App) error {
		err = execute(ctx, a, args)
		return err
	})
	if isServerRemoved(err) {
		return clibase.ExitOutdated
	}
	return code
}

// buildNamedCommand returns the top-level command with the given name, or nil.
func buildNamedCommand(a *clibase.App, name string) *cobra.Command {
	for _, factories := range commandsByGroup() {
		for _, factory := range factories {
			if factory.name == name {
				return factory.build(a)
			}
		}
	}
	return nil
}

func execute(ctx context.Context, a *clibase.App, args []string) error {
	root := rootCommand(a, args...)
	if len(args) > 0 && (args[0] == cobra.ShellCompRequestCmd || args[0] == cobra.ShellCompNoDescRequestCmd) { // registering always would take 20% of the startup time
		dial := func(cmd *cobra.Command) (pb.ClusterServiceClient, func(), error) { return dialForCompletion(a, cmd) }
		registerCompletions(root, dial)
	}
	root.SetArgs(args)
	started := false
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		started = true
		a.RecordClusterFlags(cmd)
		return applyEnvToFlags(a, cmd)
	}
	cmd, err := root.ExecuteContextC(ctx)
	if !started { // an error in the arguments suggests an example
		a.RecordClusterFlags(cmd)
	}
	return err
}

const rootLong = `llmos runs training jobs and serves models on a cluster of GPU hosts.

To run a first job on this machine:
  llmos dev                          # terminal 1: start a single-machine cluster
  llmos run --follow -- echo hello   # terminal 2: run a job and print its output

On Linux, "llmos sbatch" runs a Slurm script. The other Slurm commands work the same way, and keep
Slurm's exit codes.`

// commandsOfOtherTools maps command names of other schedulers to the llmos command to suggest.
var commandsOfOtherTools = map[string]string{
	"submit": "run", "launch": "run", "sbatch": "run", "srun": "run",
	"jobs": "ps", "list": "ps", "ls": "ps", "squeue": "ps",
	"cancel": "stop", "kill": "stop", "scancel": "stop",
	"describe": "why", "inspect": "why", "sinfo": "nodes",
}

// rootCommand returns the root command, with the subcommands that args requires.
func rootCommand(a *clibase.App, args ...string) *cobra.Command {
	var showVersion bool
	root := &cobra.Command{
		Use: "llmos", Short: "Run training jobs and serve models on a GPU cluster", Long: rootLong,
		Example:       "  llmos run train.yaml\n  llmos ps\n  llmos why train-1",
		SilenceErrors: true, SilenceUsage: true, SuggestionsMinimumDistance: 2,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			e := clibase.InvalidInputf("unknown command %q", args[0])
			if name := commandsOfOtherTools[args[0]]; name != "" {
				return e.Hint("did you mean llmos %s?", name)
			}
			if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
				return e.Hint("did you mean llmos %s?", near[0])
			}
			return e.Hint("to list the commands, run: llmos --help")
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if showVersion {
				printVersion(a)
				return nil
			}
			return cmd.Help()
		},
	}
	root.Flags().BoolVar(&showVersion, "version", false, "print the llmos version")
	addExitCodesToHelp(root)
	root.SetIn(a.In)
	root.SetOut(a.Out)
	root.SetErr(a.ErrOut)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return clibase.InvalidInputf("%s", strings.TrimPrefix(err.Error(), "pflag: ")).
			Hint("to list the flags, run: %s --help", cmd.CommandPath())
	})
	for _, group := range commandGroups {
		if group.ID != "" {
			root.AddGroup(&group)
		}
	}
	addSubcommands(a, root, args)
	return root
}

// applyEnvToFlags fills in unset flags from their environment variables.
func applyEnvToFlags(a *clibase.App, cmd *cobra.Command) error {
	return daemonconfig.ApplyEnv(cmd.Flags(), cmd.CommandPath(), a.LookupEnv)
}
