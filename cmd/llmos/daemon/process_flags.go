//go:build linux

package daemon

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/transport/datadir"
)

// daemonUmask is the umask of servers and agents. Tasks that run as other users must be able to
// traverse the daemon's directories, which a hardened umask of 077 would prevent. Secret files set
// an explicit mode.
const daemonUmask = 0o022

// processFlags holds the flags shared by `llmos server` and `llmos agent`.
type processFlags struct {
	dataDir   string
	listen    string
	advertise string
	join      []string
	token     string
	tokenFile string
	name      string
	logFormat string
	logLevel  string
	config    string
	save      bool
}

func (p *processFlags) addFlags(cmd *cobra.Command, what, listen string) {
	f := cmd.Flags()
	f.StringVar(&p.config, "config", "", "read settings from this YAML `FILE` (default: /etc/llmos/"+what+".yaml if it exists, otherwise config.yaml in the data directory)")
	f.BoolVar(&p.save, "save", false, "save this command's flags to the settings file for later starts; the first start saves its flags automatically")
	f.StringVar(&p.dataDir, "data-dir", "", "store the "+what+"'s state in `DIR` (default: /var/lib/llmos/"+what+" for root, otherwise ~/.local/share/llmos/"+what+")")
	f.StringVar(&p.listen, "listen", listen, "listen for cluster traffic (TCP and UDP) on `HOST:PORT`")
	f.StringVar(&p.advertise, "advertise", "", "advertise `HOST[:PORT]` as the address at which other hosts reach this "+what+" (default: the --listen address, or this host's detected address)")
	f.StringSliceVar(&p.join, "join", nil, "comma-separated `HOST:PORT` addresses of servers in the cluster to join; an agent can also join through other agents")
	f.StringVar(&p.tokenFile, "token-file", "", "join the cluster with the token from \"llmos token create\" that is stored in `FILE`; required only when the "+what+" first joins the cluster")
	f.StringVar(&p.token, "token", "", "join the cluster with this `TOKEN`; prefer --token-file, because other users of the host can read command lines")
	f.StringVar(&p.name, "name", "", "register this "+what+" in the cluster as `NAME` (default: the hostname)")
	for _, name := range []string{"data-dir", "listen", "advertise", "join", "token", "token-file", "name"} {
		daemonconfig.BindEnv(f, name, "LLMOS_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_")))
	}
	daemonconfig.MarkActionFlags(f, "config", "save")
	daemonconfig.MarkTransient(f, "data-dir", "join", "token", "token-file")
	p.addLogFlags(cmd)
}

// loadSettingsFile fills in unset flags from the settings file. what is "server" or "agent".
func (p *processFlags) loadSettingsFile(c *Commands, cmd *cobra.Command, what string) (*daemonutil.SettingsFile, error) {
	return daemonutil.LoadSettings(cmd.Context(), cmd.Flags(), daemonutil.SettingsOptions{Kind: what, ConfigPath: p.config, Save: p.save, DataDir: func() (string, error) { return p.resolveDataDir(c, what) }})
}

// processConfigCommand returns the `config` subcommand, which prints the effective settings of a
// server or an agent. flags registers the flags of that process.
func (c *Commands) processConfigCommand(what string, p *processFlags, flags func(cmd *cobra.Command)) *cobra.Command {
	cmd := &cobra.Command{
		Use: "config", Short: "Show the " + what + "'s effective settings", Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Long: `Show the settings that "llmos ` + what + `" would start with on this host, and the source of each value.

Flags override environment variables. Environment variables override the settings file.`,
		Example: "  llmos " + what + " config",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := p.loadSettingsFile(c, cmd, what); err != nil {
				return err
			}
			c.PrintSettings(daemonconfig.ListEffective(cmd.Flags()))
			return nil
		},
	}
	flags(cmd)
	return cmd
}

// addLogFlags registers the logging flags that all daemons share.
func (p *processFlags) addLogFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&p.logFormat, "log-format", "text", "write the log in this `FORMAT`: text or json")
	f.StringVar(&p.logLevel, "log-level", "info", "minimum log `LEVEL`: debug, info, warn or error")
	daemonconfig.BindEnv(f, "log-format", "LLMOS_LOG_FORMAT")
	daemonconfig.BindEnv(f, "log-level", "LLMOS_LOG_LEVEL")
}

// resolveDataDir returns the absolute path of the data directory.
func (p *processFlags) resolveDataDir(c *Commands, what string) (string, error) {
	if p.dataDir != "" {
		return c.AbsPath(p.dataDir)
	}
	if os.Geteuid() == 0 {
		return filepath.Join("/var/lib/llmos", what), nil
	}
	home, err := credentials.UserDataDir(c.Getenv)
	if err != nil {
		return "", err
	}
	dir, err := c.AbsPath(filepath.Join(home, what))
	if err != nil || what != "agent" {
		return dir, err
	}
	return datadir.DefaultForHost(dir), nil
}

func (p *processFlags) newLogger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(p.logLevel)); err != nil {
		return nil, cmdutil.InvalidInputf("invalid log level %q: must be debug, info, warn or error", p.logLevel).At("--log-level", 0)
	}
	options := &slog.HandlerOptions{Level: level}
	switch p.logFormat {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, cmdutil.InvalidInputf("invalid log format %q: must be text or json", p.logFormat).At("--log-format", 0)
}
