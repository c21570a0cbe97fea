package clustercmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/setup"
	"llmos/proto/fault"
	"llmos/proto/util/humanize"
	"llmos/proto/util/lazyregexp"
	"llmos/proto/util/textfile/open"
)

const (
	maxHostsFileBytes    = 1 << 20
	maxSudoPasswordBytes = 1024
)

var unixUserPattern = lazyregexp.New(`^[A-Za-z_][\w.@-]*$`)

const setupLong = `Create a cluster on Linux hosts that you can reach with SSH. The command checks the hosts, copies the
llmos binary, installs servers and agents as systemd units, and logs you in as an administrator.

A HOST is [USER@]HOST[:PORT] or an alias from your SSH configuration. The account must be root or
be allowed to use sudo. Each host runs an agent. With three or more hosts, three of them also run
a server. With fewer hosts, one host runs a server.

Run the command again to add hosts, to upgrade the cluster one host at a time, or to continue an
interrupted setup. List at least one server host of the cluster. The command never removes a host.`

// setupFlags holds the flags of `llmos setup` that need parsing.
type setupFlags struct {
	hostsFile, clientDir                                 string
	serverHosts, binaries, serverSettings, agentSettings []string
	askSudoPassword                                      bool
}

// SetupCommand returns the `llmos setup` command.
func SetupCommand(a *clibase.App) *cobra.Command {
	o, r := &setupFlags{}, &setup.Runner{SSH: &setup.SSH{}}
	cmd := &cobra.Command{Use: "setup [HOST...]", Short: "Create, extend or upgrade a cluster over SSH", Long: setupLong, Args: cobra.ArbitraryArgs,
		Example: "  llmos setup gpu-1 gpu-2 gpu-3\n  llmos setup --hosts-file hosts.txt --network 10.0.0.0/24 --dry-run\n  llmos setup --server-host ctl-1 ubuntu@gpu-1 ubuntu@gpu-2:2222",
		RunE:    func(cmd *cobra.Command, args []string) error { return runSetup(cmd.Context(), a, o, r, args) }}
	f := cmd.Flags()
	f.StringVarP(&o.hostsFile, "hosts-file", "f", "", "also read hosts from `FILE`, one on each line")
	f.StringArrayVar(&o.serverHosts, "server-host", nil, "run a server on `HOST`, and no agent unless HOST is also an argument (repeatable)")
	f.IntVar(&r.Servers, "servers", 0, "add servers until the cluster has `N` (default: 3 with three or more hosts, otherwise 1)")
	f.StringArrayVar(&o.binaries, "binary", nil, "install the Linux binary, release archive or release directory at `PATH` (repeatable; default: this binary)")
	f.StringVar(&r.Network, "network", "", "send cluster traffic over `NETWORK`: an interface or a CIDR range (default: prefer a private network)")
	f.StringVar(&r.TaskUser, "task-user", "llmos-task", "run tasks on new agents as this Unix `USER`, and create the user if necessary")
	f.StringArrayVar(&o.agentSettings, "agent-setting", nil, "start new agents with the setting `NAME=VALUE`, such as devices=4xH100-80GB (repeatable)")
	f.StringArrayVar(&o.serverSettings, "server-setting", nil, "start new servers with the setting `NAME=VALUE`, such as cluster-name=lab (repeatable)")
	f.StringVar(&r.SSH.ConfigFile, "ssh-config", "", "read the SSH configuration from `FILE`, like ssh -F")
	f.StringArrayVar(&r.SSH.Options, "ssh-option", nil, "pass `NAME=VALUE` to ssh -o (repeatable)")
	f.BoolVar(&o.askSudoPassword, "ask-sudo-password", false, "read the hosts' sudo password from the terminal or from standard input")
	f.IntVar(&r.Parallel, "parallel", 8, "check, copy to and add up to `N` hosts at once; an upgrade always restarts one daemon at a time")
	f.DurationVar(&r.Timeout, "timeout", 2*time.Minute, "wait at most `DURATION` for each daemon to start, and again for it to become healthy")
	f.BoolVar(&r.DryRun, "dry-run", false, "check the hosts and print the steps, but change nothing")
	f.BoolVar(&r.NewCluster, "new-cluster", false, "create a cluster even though you are logged in to another cluster")
	f.BoolVar(&r.AllowDowngrade, "allow-downgrade", false, "install the binary even if the cluster runs a newer version")
	f.StringVar(&o.clientDir, "client-dir", "", "save your credentials in `DIR` (default: "+credentials.DefaultClientDirHelp+")")
	clibase.BindFlagToEnv(f, "client-dir", "LLMOS_CLIENT_DIR")
	return cmd
}

func runSetup(ctx context.Context, a *clibase.App, o *setupFlags, r *setup.Runner, args []string) error {
	targets, err := o.targets(ctx, args)
	if err != nil {
		return err
	}
	if err := o.configure(r); err != nil {
		return err
	}
	contexts, err := a.ListContexts(o.clientDir)
	if err != nil {
		return err
	}
	for _, c := range contexts.All {
		if !c.Config.Dev {
			r.KnownClusters = append(r.KnownClusters, c.Name)
		}
	}
	if o.askSudoPassword {
		if r.SSH.SudoPassword, err = readSudoPassword(ctx, a); err != nil {
			return err
		}
	}
	r.Print = func(line string) { a.PrintData("%s\n", line) }
	r.Warn = func(line string) { a.EprintData("warning: %s\n", line) }
	r.LogIn = func(ctx context.Context, c setup.Cluster) error {
		_, err := loginAfterSetup(ctx, a, r, c, o.clientDir)
		return err
	}
	cluster, err := r.Run(ctx, targets)
	if problems, ok := errors.AsType[setup.Problems](err); ok {
		for _, p := range problems {
			f := fault.From(p.Err).Fault
			if a.EprintData("%s: %s\n", p.Host, f.Message); f.Hint != "" {
				a.EprintData("  hint: %s\n", f.Hint)
			}
		}
		return clibase.InvalidInputf("found %s; nothing was changed", humanize.Plural(len(problems), "problem"))
	}
	if err != nil || r.DryRun {
		return err
	}
	s := cluster.Status
	a.Printf("cluster %s has %s, and %d of %d nodes are ready\n", s.ClusterId, humanize.Plural(len(s.Servers), "server"), s.NodesReady, s.NodesTotal)
	reachable, err := loginAfterSetup(ctx, a, r, cluster, o.clientDir)
	if err == nil && !reachable {
		showTunnelHint(a, r.SSH, cluster)
	}
	return err
}

// targets returns the hosts from the flags, the arguments and the hosts file.
func (o *setupFlags) targets(ctx context.Context, args []string) (targets []setup.Target, err error) {
	for i, name := range append(o.serverHosts, args...) {
		t, err := setup.ParseTarget(name)
		if err != nil {
			return nil, err
		}
		t.ServerOnly = i < len(o.serverHosts)
		targets = append(targets, t)
	}
	if o.hostsFile != "" {
		text, err := open.ReadFile(ctx, o.hostsFile, maxHostsFileBytes)
		if err != nil {
			return nil, clibase.InvalidInputf("cannot read the hosts file: %w", err).
				Hint("set --hosts-file to a text file with one host on each line")
		}
		listed, err := setup.ParseHostsFile(string(text))
		if err != nil {
			f := fault.From(err).Fault
			return nil, clibase.InvalidInputf("%s:%d: %s", o.hostsFile, f.Line, f.Message).Hint("%s", f.Hint)
		}
		targets = append(targets, listed...)
	}
	if len(targets) == 0 {
		return nil, clibase.InvalidInputf("no hosts were specified").Hint("for example: llmos setup gpu-1 gpu-2 gpu-3")
	}
	return targets, nil
}

// configure validates the flags, and completes r.
func (o *setupFlags) configure(r *setup.Runner) (err error) {
	_, rangeErr := netip.ParsePrefix(r.Network)
	switch {
	case r.Servers < 0:
		return clibase.InvalidInputf("--servers cannot be negative").Hint("use 1, 3 or 5")
	case r.Parallel < 1:
		return clibase.InvalidInputf("--parallel must be at least 1").Hint("for example: --parallel 8")
	case r.Timeout < time.Second:
		return clibase.InvalidInputf("--timeout must be at least 1s").Hint("for example: --timeout 5m")
	case strings.Contains(r.Network, "/") && rangeErr != nil:
		return clibase.InvalidInputf("invalid --network %s", fault.Quoted(r.Network)).Hint("use an interface such as eth1, or a CIDR range such as 10.0.0.0/24")
	case !unixUserPattern().MatchString(r.TaskUser):
		return clibase.InvalidInputf("invalid --task-user %s", fault.Quoted(r.TaskUser)).Hint("use the name of a Unix user, such as train")
	}
	if r.AgentFlags, err = setup.SettingFlags(o.agentSettings); err != nil {
		return clibase.ErrorAtField(err, "--agent-setting")
	}
	if r.ServerFlags, err = setup.SettingFlags(o.serverSettings); err != nil {
		return clibase.ErrorAtField(err, "--server-setting")
	}
	if len(o.binaries) == 0 && runtime.GOOS == "linux" {
		self, err := os.Executable()
		if err != nil {
			return err
		}
		o.binaries = []string{self}
	}
	if r.Binaries, err = setup.LoadBinaries(o.binaries); err != nil {
		return err
	}
	if _, err := exec.LookPath("ssh"); err != nil {
		return clibase.InvalidInputf("llmos setup needs the ssh program, which is not in PATH").Hint("install the OpenSSH client")
	}
	return nil
}

// readSudoPassword reads one line from standard input. A terminal does not show the line.
func readSudoPassword(ctx context.Context, a *clibase.App) (password string, err error) {
	in := open.CancelableReader(ctx, a.In)
	defer in.Close()
	if f, ok := a.In.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		state, rawErr := term.MakeRaw(int(f.Fd()))
		if rawErr != nil {
			return "", rawErr
		}
		defer func() { _ = term.Restore(int(f.Fd()), state) }()
		password, err = term.NewTerminal(struct {
			io.Reader
			io.Writer
		}{in, a.ErrOut}, "").ReadPassword("sudo password: ")
	} else {
		password, err = bufio.NewReader(io.LimitReader(in, maxSudoPasswordBytes)).ReadString('\n')
	}
	if password = strings.TrimRight(password, "\r\n"); password == "" {
		return "", cmp.Or[error](context.Cause(ctx), clibase.InvalidInputf("no sudo password was entered").Hint("enter the password, or omit --ask-sudo-password"))
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return password, err
}
