package cli

import (
	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon"
	"llmos/cmd/llmos/daemon/daemonconfig"
)

// This file connects the commands of package daemon to the CLI.

func devCommand(a *app) *cobra.Command     { return daemons(a).Dev() }
func agentCommand(a *app) *cobra.Command   { return daemons(a).Agent() }
func gatewayCommand(a *app) *cobra.Command { return daemons(a).Gateway() }
func serviceCommand(a *app) *cobra.Command { return daemons(a).Service() }

func serverCommand(a *app) *cobra.Command {
	cmd := daemons(a).Server()
	cmd.AddCommand(serverRemoveCommand(a), serverReplaceCommand(a))
	return cmd
}

func process(a *app) cmdutil.Process {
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

func daemons(a *app) *daemon.Commands {
	color := a.stdoutColorizer()
	return &daemon.Commands{
		Process: process(a),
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
		PrintSettings: func(settings []daemonconfig.EffectiveSetting) { printDaemonSettings(a, settings) },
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

func printDaemonSettings(a *app, settings []daemonconfig.EffectiveSetting) {
	t := &table{header: []string{"SETTING", "VALUE", "FROM"}}
	for _, s := range settings {
		t.addRow(plainCell(s.Name), plainCell(s.Value), plainCell(s.Source))
	}
	a.printTable(t)
}
