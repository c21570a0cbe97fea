package cli

import (
	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/clustercmd"
	"llmos/cmd/llmos/cli/runcmd"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon"
	"llmos/cmd/llmos/daemon/daemonconfig"
)

// This file connects the commands of package daemon to the CLI.

func devCommand(a *clibase.App) *cobra.Command     { return daemons(a).Dev() }
func agentCommand(a *clibase.App) *cobra.Command   { return daemons(a).Agent() }
func gatewayCommand(a *clibase.App) *cobra.Command { return daemons(a).Gateway() }
func serviceCommand(a *clibase.App) *cobra.Command { return daemons(a).Service() }

func serverCommand(a *clibase.App) *cobra.Command {
	cmd := daemons(a).Server()
	cmd.AddCommand(clustercmd.ServerRemoveCommand(a), clustercmd.ServerReplaceCommand(a))
	return cmd
}

func process(a *clibase.App) cmdutil.Process {
	return cmdutil.Process{
		In:            a.In,
		Out:           a.Out,
		ErrOut:        a.ErrOut,
		MessageOut:    a.MessageOut(),
		MessageErrOut: a.MessageErrOut(),
		Getenv:        a.Getenv,
		AbsPath:       a.AbsPath,
		Version:       func() string { return readBuildInfo(version).Version },
		ListContexts:  a.ListContexts,
	}
}

func daemons(a *clibase.App) *daemon.Commands {
	color := a.StdoutColorizer()
	return &daemon.Commands{
		Process: process(a),
		ErrTTY:  a.ErrTTY,
		Color:   bool(color),
		Bold:    func(text string) string { return color.Colorize(clibase.StyleBold, text) },
		Faint:   func(text string) string { return color.Colorize(clibase.StyleFaint, text) },
		OutputWidth: func() int {
			if a.OutTTY {
				return min(a.TerminalWidth(), clibase.MaxOutputWidth)
			}
			return clibase.MaxOutputWidth
		},
		PrintSettings: func(settings []daemonconfig.EffectiveSetting) { printDaemonSettings(a, settings) },
		AddOutputFlag: func(cmd *cobra.Command) func() bool {
			var format clibase.OutputFormat
			format.AddFlag(cmd)
			return func() bool { return format.JSON }
		},
		AddConnectionFlags: func(cmd *cobra.Command) daemon.ClusterSelector {
			var flags clibase.ConnectionFlags
			flags.AddFlags(cmd)
			return func() (string, []string, error) {
				dir, err := a.ContextDir(&flags)
				return dir, flags.Servers, err
			}
		},
		EnsureValidCertificate: a.EnsureValidCertificate,
		JobIDsInStopOrder:      runcmd.JobIDsInStopOrder,
		HideTokensError:        errHideTokens,
	}
}

func printDaemonSettings(a *clibase.App, settings []daemonconfig.EffectiveSetting) {
	t := &clibase.Table{Header: []string{"SETTING", "VALUE", "FROM"}}
	for _, s := range settings {
		t.AddRow(clibase.PlainCell(s.Name), clibase.PlainCell(s.Value), clibase.PlainCell(s.Source))
	}
	a.PrintTable(t)
}
