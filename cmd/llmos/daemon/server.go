//go:build linux

package daemon

import (
	"context"
	"errors"
	"syscall"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/server"
	"llmos/server/gateway"
	"llmos/server/jobspec"
	"llmos/server/metrics"
)

const (
	defaultPoolCommandDir = "/etc/llmos/pool-commands"
	poolCommandsUsage     = "allow node pools to run the programs in `DIR`"
)

// serverFlags holds the flags of `llmos server`.
type serverFlags struct {
	processFlags
	bootstrap         bool
	clusterName       string
	clientDir         string
	timing            string
	snapshotThreshold uint64
	metricsAddr       string
	metricsTokenFile  string
	backupStore       string
	poolCommands      string
	bulkEncryption    string
	auditTo           string
	webCert           string
	webKey            string
	gateway           gatewayFlags
	rejoin            bool
	moved             bool
}

const serverLong = `Run an llmos server. Servers form the control plane: they store the cluster state and schedule jobs.
One server is enough to start. For high availability, run three or five servers.

Start the first server with --bootstrap. Bootstrapping creates the cluster, the certificate
authority (CA) and your administrator credentials.

Start each additional server with --join and --token-file. Create the token with
"llmos token create --role server", and save the token in the file.

Later starts do not need --bootstrap, --join or --token-file, because the server stores its identity
in its data directory.`

// Server returns the `llmos server` command.
func (c *Commands) Server() *cobra.Command {
	o := &serverFlags{}
	cmd := &cobra.Command{
		Use: "server", Short: "Run a control plane server", Long: serverLong, Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos server --bootstrap --listen 10.0.0.1:7300\n" +
			"  llmos server --listen 10.0.0.2:7300 --join 10.0.0.1:7300 --token-file server.token",
		RunE: WithInit(func(cmd *cobra.Command, _ []string) error {
			file, err := o.loadSettingsFile(c, cmd, "server")
			if err != nil {
				return err
			}
			cfg, err := c.serverConfig(o)
			if err != nil {
				return daemonconfig.AddErrorLocation(cmd.Flags(), err)
			}
			if cfg.Token, err = o.takeJoinToken(c, cmd, cfg.DataDir); err != nil {
				return err
			}
			// The default gateway port may already be in use if several test servers share a host.
			// Only an explicit --gateway address is required to work.
			cfg.GatewayOptional = !cmd.Flags().Changed("gateway")
			return daemonconfig.AddErrorLocation(cmd.Flags(), c.runServer(cmd.Context(), cfg, func() { file.PersistFlags(o.save, cfg.Log) }))
		}),
	}
	o.addFlags(cmd)
	shown := &serverFlags{}
	cmd.AddCommand(c.processConfigCommand("server", &shown.processFlags, shown.addFlags), c.serverRestoreCommand(), c.serverRecoverCommand())
	return cmd
}

// addFlags registers the flags that configure a server.
func (s *serverFlags) addFlags(cmd *cobra.Command) {
	s.processFlags.addFlags(cmd, "server", server.DefaultListen)
	f := cmd.Flags()
	f.BoolVar(&s.bootstrap, "bootstrap", false, "create a new cluster; the data directory must be empty")
	f.StringVar(&s.clusterName, "cluster-name", "llmos", "with --bootstrap, give the new cluster this `NAME`")
	f.StringVar(&s.clientDir, "client-dir", "", "with --bootstrap, save your administrator credentials in `DIR` (default: ~/.config/llmos)")
	f.StringVar(&s.timing, "timing", "lan", "time agent heartbeats, health checks and gossip with this `PROFILE`: lan for production, or fast for single-host tests")
	f.Uint64Var(&s.snapshotThreshold, "snapshot-threshold", 0, "take a Raft snapshot after `N` new log entries (default: 8192, or 512 with --timing fast)")
	f.StringVar(&s.metricsAddr, "metrics", "", "serve Prometheus metrics at http://`HOST:PORT`/metrics (default: disabled)")
	f.StringVar(&s.backupStore, "backup-store", "", "copy the automatic backups to `LOCATION`: s3://BUCKET/PREFIX?endpoint=URL, or the absolute path of a directory (default: no copy)")
	f.StringVar(&s.metricsTokenFile, "metrics-token-file", "", "require the bearer token in `FILE` for requests to the --metrics address (default: no authentication)")
	f.StringVar(&s.auditTo, "audit-to", "", "also write audit log entries to `DESTINATION`: a file path, or the word \"journald\" for the systemd journal")
	f.StringVar(&s.bulkEncryption, "bulk-seal", "aes", "encrypt artifact and checkpoint transfers between nodes with `MODE`, which is aes; on a trusted network, --bulk-seal none disables both encryption and tamper protection")
	s.gateway.addFlags(cmd, "gateway", ":"+defaultGatewayPort, "; to disable this server's gateway, use --gateway none")
	f.BoolVar(&s.rejoin, "rejoin", false, `rejoin the cluster as a new server, for example after "llmos server rm"; the old Raft log is kept as a backup`)
	f.BoolVar(&s.moved, "moved", false, "confirm that the data directory was moved rather than copied, so that the server keeps its identity")
	daemonconfig.BindEnv(f, "client-dir", "LLMOS_CLIENT_DIR")
	daemonconfig.BindEnv(f, "timing", "LLMOS_TIMING")
	daemonconfig.MarkTransient(f, "bootstrap", "cluster-name", "client-dir", "rejoin", "moved")
	f.StringVar(&s.webCert, "web-cert", "", "read the web console's TLS certificate from this PEM `FILE` (default: a certificate from the cluster's CA)")
	f.StringVar(&s.webKey, "web-key", "", "read the private key of the web console's TLS certificate from this PEM `FILE`")
	f.StringVar(&s.poolCommands, "pool-commands", defaultPoolCommandDir, poolCommandsUsage)
	daemonconfig.MarkPathFlags(f, "pool-commands", "gateway-cert", "gateway-key", "web-cert", "web-key", "metrics-token-file", "audit-to")
}

func (c *Commands) serverConfig(o *serverFlags) (server.Config, error) {
	cfg := server.DefaultConfig()
	var err error
	if cfg.DataDir, err = o.resolveDataDir(c, "server"); err != nil {
		return cfg, err
	}
	if cfg.ClientDir, err = credentials.ResolveClientDir(c.Getenv, o.clientDir); err != nil && o.bootstrap {
		return cfg, err
	}
	if cfg.Log, err = o.newLogger(c.ErrOut); err != nil {
		return cfg, err
	}
	switch o.timing {
	case "lan":
	case "fast":
		cfg.Timing = server.FastTiming()
	default:
		return cfg, cmdutil.InvalidInputf("invalid timing profile %q: must be lan or fast", o.timing).At("--timing", 0)
	}
	switch o.bulkEncryption {
	case "aes", "":
	case "none":
		cfg.UnencryptedTransfers = true
	default:
		return cfg, cmdutil.InvalidInputf("invalid encryption mode %q: must be aes or none", o.bulkEncryption).At("--bulk-seal", 0)
	}
	if o.snapshotThreshold > 0 {
		cfg.Timing.SnapshotThreshold = o.snapshotThreshold
		cfg.Timing.TrailingLogs = max(cfg.Timing.TrailingLogs, o.snapshotThreshold) // the snapshot at a stop keeps the requested log
	}
	cfg.Listen, cfg.Advertise, cfg.Name, cfg.ClusterName = o.listen, o.advertise, o.name, o.clusterName
	cfg.Bootstrap, cfg.Join, cfg.Token, cfg.Version = o.bootstrap, o.join, o.token, c.Version()
	cfg.MetricsAddr, cfg.AuditForwardTo, cfg.Rejoin, cfg.Moved = o.metricsAddr, o.auditTo, o.rejoin, o.moved
	if err := jobspec.CheckStoreLocation(o.backupStore); err != nil {
		return cfg, err.At("backup-store", 0)
	}
	cfg.BackupStore, cfg.PoolCommandDir = o.backupStore, o.poolCommands
	if o.metricsTokenFile != "" {
		if cfg.MetricsToken, err = metrics.ReadTokenFile(o.metricsTokenFile); err != nil {
			return cfg, cmdutil.InvalidInputf("cannot read the metrics token: %w", err).At("metrics-token-file", 0).
				Hint("create a token with: openssl rand -hex 32 > FILE")
		}
	}
	if cfg.WebTLS, err = gateway.LoadTLSConfig("web", o.webCert, o.webKey, cfg.Log); err != nil {
		return cfg, err
	}
	cfg.Gateway, err = o.gateway.buildConfig(cfg.Log)
	return cfg, err
}

func (c *Commands) runServer(ctx context.Context, cfg server.Config, whenReady func()) error {
	syscall.Umask(daemonUmask)
	defer daemonutil.TuneGC(daemonutil.DefaultGCPercent)()
	for {
		s, err := server.New(ctx, cfg)
		if err != nil {
			return err
		}
		cfg.Rejoin = false // rejoin only on the first iteration
		err = daemonutil.RunWithSystemdNotify(ctx, c.Getenv(daemonutil.NotifySocketEnvVar), s, func() {
			whenReady()
			if cfg.Bootstrap && c.ErrTTY {
				c.Eprintf("the cluster is running at %s; in another terminal, try:\n  llmos status\n  llmos token create --role agent   # create a join token for a node\n", s.Addr())
				if key, err := s.CurrentRecoveryKey(); err == nil {
					c.Eprintf("recovery key, needed to restore backups of this cluster (store the key away from this host):\n  %s\n", key)
				}
			}
		})
		if !errors.Is(err, server.ErrAddressChanged) {
			return err
		}
	}
}
