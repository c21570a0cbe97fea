package clibase

import (
	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
)

// NewParentCommand returns a command that only groups subcommands.
func NewParentCommand(use, short string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: RequireArgCount(0, 0, "a subcommand"), Example: commands[0].Example,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(commands...)
	return cmd
}

// BindFlagToEnv makes an environment variable the default of a flag, and mentions the variable in
// the flag's help.
var BindFlagToEnv = daemonconfig.BindEnv

// RequireArgCount returns a validator for the number of arguments.
var RequireArgCount = cmdutil.RequireArgCount
