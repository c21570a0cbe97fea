package cli

import (
	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon"
	"llmos/cmd/llmos/daemon/daemonconfig"
)

// This file connects the commands of package daemon to the CLI.

func (a *app) devCommand() *cobra.Command     { return a.daemons().Dev() }
func (a *app) agentCommand() *cobra.Command   { return a.daemons().Agent() }
func (a *app) gatewayCommand() *cobra.Command { return a.daemons().Gateway() }
func (a *app) serviceCommand() *cobra.Command { return a.daemons().Service() }

func (a *app) serverCommand() *cobra.Command {
	cmd := a.daemons().Server()
	cmd.AddCommand(a.serverRemoveCommand(), a.serverReplaceCommand())
	return cmd
}

func (a *app) process() cmdutil.Process {
	return cmdutil.Process{
		In:            a.in,
		Out:           a.out,
		ErrOut:        a.errOut,
		MessageOut:    a.messageOut(),
		MessageErrOut: a.messageErrOut(),
		Getenv:        a.getenv,
		AbsPath:       a.absPath,
		Version:       func() string { return readBuildInfo(version).Version },
		ListContexts:  a.listContexts,
	}
}

func (a *app) daemons() *daemon.Commands {
	color := a.stdoutColorizer()
	return &daemon.Commands{
		Process: a.process(),
		ErrTTY:  a.errTTY,
		Color:   bool(color),
		Bold:    func(text string) string { return color.colorize(styleBold, text) },
		Faint:   func(text string) string { return color.colorize(styleFaint, text) },
		OutputWidth: func() int {
			if a.outTTY {
				return min(a.terminalWidth(), maxOutputWidth)
			}
			return maxOutputWidth
		},
		PrintSettings: a.printDaemonSettings,
		AddOutputFlag: func(cmd *cobra.Command) func() bool {
			var format outputFormat
			format.addFlag(cmd)
			return func() bool { return format.json }
		},
		AddConnectionFlags: func(cmd *cobra.Command) daemon.ClusterSelector {
			var flags connectionFlags
			flags.addFlags(cmd)
			return func() (string, []string, error) {
				dir, err := a.contextDir(&flags)
				return dir, flags.servers, err
			}
		},
		EnsureValidCertificate: a.ensureValidCertificate,
		JobIDsInStopOrder:      jobIDsInStopOrder,
		HideTokensError:        errHideTokens,
	}
}

func (a *app) printDaemonSettings(settings []daemonconfig.EffectiveSetting) {
	t := &table{header: []string{"SETTING", "VALUE", "FROM"}}
	for _, s := range settings {
		t.addRow(plainCell(s.Name), plainCell(s.Value), plainCell(s.Source))
	}
	a.printTable(t)
}
