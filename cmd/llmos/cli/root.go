package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/daemon/daemonconfig"
)

// commandFactory builds a top-level command on demand. Building all commands took 10% of the
// startup time.
type commandFactory struct {
	name  string
	build func() *cobra.Command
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
func (a *app) commandsByGroup() map[string][]commandFactory {
	return map[string][]commandFactory{
		"run": {
			{"run", a.runCommand}, {"plan", a.planCommand}, {"stop", a.stopCommand}, {"rm", a.removeCommand}, {"update", a.updateCommand},
			{"wait", a.waitCommand}, {"signal", a.signalCommand}, {"give", a.giveCommand}, {"shell", a.shellCommand},
			{"workspace", a.workspaceCommand}, {"notebook", a.notebookCommand},
			{"exec", a.execCommand}, {"attach", a.attachCommand}, {"forward", a.forwardCommand},
			{"ssh-config", a.sshConfigCommand}, {"ssh-proxy", a.sshProxyCommand}, {"sftp-server", a.sftpServerCommand},
			{"build-env", a.buildEnvCommand}, {"prepare-project", a.prepareProjectCommand},
		},
		"inspect": {
			{"ps", a.psCommand}, {"logs", a.logsCommand}, {"why", a.whyCommand}, {"pull", a.pullCommand}, {"top", a.topCommand},
			{"report", a.reportCommand}, {"forecast", a.forecastCommand}, {"history", a.historyCommand}, {"console", a.consoleCommand},
			{"runs", a.runsCommand}, {"tensorboard", a.tensorboardCommand},
			{"notify", a.notifyCommand},
		},
		"serve": {
			{"serve", a.serveCommand}, {"scale", a.scaleCommand}, {"rollback", a.rollbackCommand}, {"batch", a.batchCommand},
			{"key", a.keyCommand},
		},
		"data": {
			{"data", a.dataCommand}, {"volume", a.volumeCommand},
			{"checkpoints", a.checkpointsCommand}, {"secret", a.secretCommand}, {"transfers", a.transfersCommand},
		},
		"admin": {
			{"status", a.statusCommand}, {"nodes", a.nodesCommand}, {"devices", a.devicesCommand}, {"links", a.linksCommand},
			{"drain", a.drainCommand}, {"maintain", a.maintainCommand}, {"repair", a.repairCommand}, {"test", a.testCommand}, {"mig", a.migCommand},
			{"xid", a.xidCommand}, {"queue", a.queueCommand}, {"pool", a.poolCommand}, {"reserve", a.reserveCommand}, {"config", a.configCommand},
			{"simulate", a.simulateCommand}, {"user", a.userCommand}, {"access", a.accessCommand}, {"token", a.tokenCommand},
			{"keys", a.keysCommand}, {"audit", a.auditCommand}, {"upgrade", a.upgradeCommand}, {"backup", a.backupCommand},
			{"resume", a.resumeCommand}, {"security", a.securityCommand}, {"setup", a.setupCommand},
		},
		"daemons": {
			{"dev", a.devCommand}, {"server", a.serverCommand}, {"agent", a.agentCommand}, {"gateway", a.gatewayCommand},
			{"service", a.serviceCommand}, {"slurm", a.slurmCommand}, {"debug", a.debugCommand},
		},
		"": {
			{"login", a.loginCommand}, {"logout", a.logoutCommand}, {"context", a.contextCommand}, {"whoami", a.whoamiCommand}, {"version", a.versionCommand},
		},
	}
}

// addSubcommands adds only the command that args names. If args names no known command, it adds all
// commands, for help and suggestions.
func (a *app) addSubcommands(root *cobra.Command, args []string) {
	commands := a.commandsByGroup()
	for _, only := range []bool{true, false} {
		for _, group := range commandGroups {
			for _, v := range commands[group.ID] {
				if only && (len(args) == 0 || args[0] != v.name) {
					continue
				}
				c := v.build()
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
func (a *app) run(ctx context.Context, args []string) int {
	a.buildCommand = func(name string) *cobra.Command { return a.buildNamedCommand(name) }
	var err error
	code := a.runGuarded(ctx, func(ctx context.Context, a *app) error {
		err = a.execute(ctx, args)
		return err
	})
	if isServerRemoved(err) {
		return exitOutdated
	}
	return code
}

// buildNamedCommand returns the top-level command with the given name, or nil.
func (a *app) buildNamedCommand(name string) *cobra.Command {
	for _, factories := range a.commandsByGroup() {
		for _, factory := range factories {
			if factory.name == name {
				return factory.build()
			}
		}
	}
	return nil
}

func (a *app) execute(ctx context.Context, args []string) error {
	root := a.rootCommand(args...)
	if len(args) > 0 && (args[0] == cobra.ShellCompRequestCmd || args[0] == cobra.ShellCompNoDescRequestCmd) { // registering always would take 20% of the startup time
		registerCompletions(root, a.dialForCompletion)
	}
	root.SetArgs(args)
	started := false
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		started = true
		a.recordClusterFlags(cmd)
		return a.applyEnvToFlags(cmd)
	}
	cmd, err := root.ExecuteContextC(ctx)
	if !started { // an error in the arguments suggests an example
		a.recordClusterFlags(cmd)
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
func (a *app) rootCommand(args ...string) *cobra.Command {
	var showVersion bool
	root := &cobra.Command{
		Use: "llmos", Short: "Run training jobs and serve models on a GPU cluster", Long: rootLong,
		Example:       "  llmos run train.yaml\n  llmos ps\n  llmos why train-1",
		SilenceErrors: true, SilenceUsage: true, SuggestionsMinimumDistance: 2,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			e := invalidInputf("unknown command %q", args[0])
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
				a.printVersion()
				return nil
			}
			return cmd.Help()
		},
	}
	root.Flags().BoolVar(&showVersion, "version", false, "print the llmos version")
	addExitCodesToHelp(root)
	root.SetIn(a.in)
	root.SetOut(a.out)
	root.SetErr(a.errOut)
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return invalidInputf("%s", strings.TrimPrefix(err.Error(), "pflag: ")).Hint("to list the flags, run: %s --help", cmd.CommandPath())
	})
	for _, group := range commandGroups {
		if group.ID != "" {
			root.AddGroup(&group)
		}
	}
	a.addSubcommands(root, args)
	return root
}

// applyEnvToFlags fills in unset flags from their environment variables.
func (a *app) applyEnvToFlags(cmd *cobra.Command) error {
	return daemonconfig.ApplyEnv(cmd.Flags(), cmd.CommandPath(), a.lookupEnv)
}
