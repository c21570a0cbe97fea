//go:build !linux

package cli

import (
	"runtime"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/clustercmd"
)

// This file replaces the commands that run or install a daemon or run on a node, which need Linux.

func devCommand(a *clibase.App) *cobra.Command {
	return linuxOnlyCommand("dev", "Run a single-machine cluster for development")
}

func agentCommand(a *clibase.App) *cobra.Command {
	return linuxOnlyCommand("agent", "Run a node agent")
}

func gatewayCommand(a *clibase.App) *cobra.Command {
	return linuxOnlyCommand("gateway", "Run a standalone model gateway")
}

func serviceCommand(a *clibase.App) *cobra.Command {
	return linuxOnlyCommand("service", "Install a server or agent as a systemd service")
}

func slurmCommand(a *clibase.App) *cobra.Command {
	return linuxOnlyCommand("slurm", "Run Slurm scripts on llmos, or llmos on a Slurm cluster")
}

func buildEnvCommand(a *clibase.App) *cobra.Command {
	cmd := linuxOnlyCommand("build-env", "Build a job's environment")
	cmd.Hidden = true
	return cmd
}

// serverCommand keeps the subcommands that only send requests to a cluster.
func serverCommand(a *clibase.App) *cobra.Command {
	cmd := linuxOnlyCommand("server", "Run a control plane server")
	cmd.AddCommand(clustercmd.ServerRemoveCommand(a), clustercmd.ServerReplaceCommand(a))
	return cmd
}

// linuxOnlyCommand returns a command that accepts any arguments and reports that it needs Linux.
func linuxOnlyCommand(name, short string) *cobra.Command {
	return &cobra.Command{Use: name, Short: short + " (needs Linux)", Args: cobra.ArbitraryArgs, FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return clibase.InvalidInputf("%s needs Linux; the %s build of llmos is only a client", cmd.CommandPath(), runtime.GOOS).
				Hint("run the command on a Linux host or virtual machine, and then connect with: llmos login TOKEN --server ADDR")
		}}
}

func isServerRemoved(error) bool { return false }
