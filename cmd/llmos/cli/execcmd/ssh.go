package execcmd

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/taskattach"
	"llmos/proto/fault"
)

// SSHConfigCommand returns the `llmos ssh-config` command.
func SSHConfigCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	write := false
	cmd := &cobra.Command{Use: "ssh-config [JOB[.RANK]...]", Short: "Set up SSH access to running jobs", Args: clibase.RequireArgCount(0, -1, "zero or more jobs"),
		Long: `Print an OpenSSH configuration that lets ssh, scp, sftp, rsync and remote editors connect to running
jobs. Use --write to install the configuration.

Connect to the host JOB` + taskattach.SSHHostSuffix + ` for rank 0, or to JOB.RANK` + taskattach.SSHHostSuffix + ` for another rank.
SSH connections have the same permissions as "llmos exec". Commands run in bash, or in /bin/sh if
the task has no bash.

For scp and sftp, relative paths start in the job's working directory. scp also treats "~/" as that
directory, so "scp FILE JOB` + taskattach.SSHHostSuffix + `:~/" can overwrite the job's files. To copy to the home
directory, use its absolute path, which "ssh JOB` + taskattach.SSHHostSuffix + ` printenv HOME" prints.

The configuration stays bound to the cluster for which you wrote it, even if you switch contexts.

If you pass job names as arguments, you can connect to the named jobs without the ` + taskattach.SSHHostSuffix + ` suffix.`,
		Example: "  llmos ssh-config --write\n  ssh train-1.llmos",
		RunE: func(_ *cobra.Command, args []string) error {
			self, err := os.Executable()
			if err != nil {
				return err
			}
			if err := pinCluster(a, &c); err != nil {
				return err
			}
			text, err := taskattach.SSHConfigEntry(self, toArgs(&c), args)
			if err != nil {
				return err
			}
			if !write {
				_, err = io.WriteString(a.Out, text)
				return err
			}
			home, err := os.UserHomeDir()
			if err != nil {
				return err
			}
			file, err := taskattach.InstallSSHConfig(filepath.Join(home, ".ssh"), text)
			if err == nil {
				a.Eprintf("wrote %s; to connect to a running job, run: ssh JOB%s\n", file, taskattach.SSHHostSuffix)
			}
			return err
		}}
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&write, "write", false, "write the configuration to ~/.ssh/"+taskattach.SSHConfigFileName+" and include that file from ~/.ssh/config")
	return cmd
}

// SSHProxyCommand returns the hidden `llmos ssh-proxy` command, which an SSH client runs as
// ProxyCommand.
func SSHProxyCommand(a *clibase.App) *cobra.Command {
	// A configuration without --context was written for the top-level login.
	c := clibase.ConnectionFlags{IgnoreCurrentContext: true}
	cmd := &cobra.Command{Use: "ssh-proxy HOST", Short: "Connect an SSH client to a running task (used internally as ProxyCommand)", Hidden: true, Example: "  llmos ssh-proxy train-1.llmos", Args: clibase.RequireArgCount(1, 1, "one hostname"),
		RunE: func(cmd *cobra.Command, args []string) error {
			job, number, ranked := strings.Cut(strings.TrimSuffix(args[0], taskattach.SSHHostSuffix), ".")
			rank, err := strconv.ParseInt("0"+number, 10, 32)
			if err != nil || job == "" || ranked && number == "" {
				return clibase.InvalidInputf("invalid job hostname %s", fault.Quoted(args[0])).Hint("use JOB%s or JOB.RANK%s; ranks start at 0", taskattach.SSHHostSuffix, taskattach.SSHHostSuffix)
			}
			s, err := a.OpenSession(cmd.Context(), &c)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			id, err := clibase.ResolveJobID(cmd.Context(), s, &c, job)
			if err != nil {
				return err
			}
			onError := func(err error) { _ = a.ReportError(context.Background(), err) }
			return taskattach.ServeSSH(cmd.Context(), s.ClusterServiceClient, id, int32(rank), a.In, a.Out, onError)
		}}
	c.AddFlags(cmd)
	return cmd
}

// SFTPServerCommand returns the hidden `llmos sftp-server` command, which runs inside a task and
// serves the task's files to scp and sftp.
func SFTPServerCommand(a *clibase.App) *cobra.Command {
	return &cobra.Command{Use: "sftp-server", Short: "Serve SFTP on standard input and output (used internally by scp and sftp)", Hidden: true, Example: "  llmos sftp-server", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		RunE: func(*cobra.Command, []string) error {
			return taskattach.ServeSFTP(a.In, a.Out)
		}}
}

// pinCluster changes the flags so that they select the same cluster from any working directory, and
// after a context is selected or renamed. Without a login, there is no cluster to pin.
func pinCluster(a *clibase.App, c *clibase.ConnectionFlags) (err error) {
	if c.ClientDir, err = a.AbsPath(c.ClientDir); err != nil || a.Getenv(clibase.TokenEnvVar) != "" {
		return err
	}
	contexts, err := a.ListContexts(c.ClientDir)
	if err != nil || c.Context == "" && len(contexts.All) == 0 {
		return err
	}
	found, err := contexts.Find(c.Context)
	if err != nil {
		return err
	}
	c.Context = found.Config.ClusterID
	if contexts.First(func(other *credentials.Context) bool { return other != found && other.Config.ClusterID == c.Context }) != nil {
		c.ClientDir = found.Dir // the cluster ID alone would not select this login
	}
	return found.Err
}

// toArgs returns the connection flags that were given, as arguments for another llmos command.
func toArgs(c *clibase.ConnectionFlags) (args []string) {
	if c.ClientDir != "" {
		args = append(args, "--client-dir="+c.ClientDir)
	}
	if c.Context != "" {
		args = append(args, "--context="+c.Context)
	}
	if len(c.Servers) > 0 {
		args = append(args, "--server="+strings.Join(c.Servers, ","))
	}
	if c.Timeout != clibase.DefaultCallTimeout {
		args = append(args, "--timeout="+c.Timeout.String())
	}
	return args
}
