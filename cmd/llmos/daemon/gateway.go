//go:build linux

package daemon

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/gateway"
	"llmos/server/jobspec"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/advertise"
)

const (
	defaultGatewayPort     = "7380"
	gatewayRefreshInterval = time.Minute     // between certificate checks and server list refreshes
	gatewayRefreshTimeout  = 5 * time.Second // for one request for the server list
	gatewayWatchRetryDelay = 2 * time.Second // after the route watch fails
	disabledListenAddr     = "none"
)

// gatewayFlags holds the gateway flags shared by `llmos server` and `llmos gateway`.
type gatewayFlags struct {
	listen, cert, key string
	drainTimeout      time.Duration
	origins           []string
	memory            string
	names             []string
	plainHTTP         bool
}

// addFlags registers the gateway flags. name, listen and more are the name, default value and help
// suffix of the address flag.
func (g *gatewayFlags) addFlags(cmd *cobra.Command, name, listen, more string) {
	f := cmd.Flags()
	f.StringVar(&g.listen, name, listen, "run the model gateway on `HOST:PORT`"+more)
	f.StringVar(&g.cert, "gateway-cert", "",
		"read the gateway's TLS certificate from this PEM `FILE` (default: a certificate from the cluster's CA)")
	f.StringVar(&g.key, "gateway-key", "", "read the private key of the gateway's TLS certificate from this PEM `FILE`")
	f.StringSliceVar(&g.names, "gateway-names", nil,
		"add these comma-separated DNS `NAMES` or IP addresses to the gateway's certificate from the cluster's CA")
	addPlainHTTPFlag(cmd, &g.plainHTTP)
	f.DurationVar(&g.drainTimeout, "gateway-drain", 30*time.Second, "on shutdown, wait up to `DURATION` for in-flight gateway requests to finish")
	f.StringSliceVar(&g.origins, "gateway-origins", []string{gateway.AnyOrigin}, "let browsers call the gateway from these comma-separated `ORIGINS` (CORS), such as https://chat.example.org; to reject all origins, use --gateway-origins none")
	f.StringVar(&g.memory, "gateway-memory", "", "let the gateway use up to `SIZE` of memory in total to buffer request bodies (default: 256Mi)")
	daemonconfig.BindEnv(f, name, "LLMOS_GATEWAY")
}

func addPlainHTTPFlag(cmd *cobra.Command, allow *bool) {
	cmd.Flags().BoolVar(allow, "gateway-plain-http", false,
		"let other hosts, such as a proxy that terminates TLS, send API keys to the gateway unencrypted")
}

func (g *gatewayFlags) buildConfig(log *slog.Logger) (gateway.Config, error) {
	cfg := gateway.Config{Listen: g.listen, DrainTimeout: g.drainTimeout, AllowedOrigins: g.origins, Log: log}
	if g.listen == disabledListenAddr {
		cfg.Listen = ""
	}
	cfg.Names, cfg.AllowPlainHTTP = g.names, g.plainHTTP
	if len(g.names) > gateway.MaxNames {
		return cfg, cmdutil.InvalidInputf("--gateway-names lists %d names; the limit is %d", len(g.names), gateway.MaxNames).
			Hint("for more names, use your own certificate with --gateway-cert and --gateway-key")
	}
	err := keyring.ValidateHosts(g.names)
	if err != nil {
		return cfg, cmdutil.InvalidInputf("--gateway-names: %w", err).
			Hint("list names without a scheme or port, such as models.example.org")
	}
	if g.memory != "" {
		if cfg.MaxBodyMemory, err = jobspec.ParseBytes(g.memory); err != nil {
			return cfg, cmdutil.ErrorAtField(err, "--gateway-memory")
		}
	}
	cfg.TLS, err = gateway.LoadTLSConfig("gateway", g.cert, g.key, log)
	return cfg, err
}

const gatewayLong = `Run a standalone model gateway. A gateway is an OpenAI-compatible HTTP proxy that routes requests to
the replicas of services. Every server already includes a gateway, so you need this command only to
run additional gateways.

The gateway uses the credentials that "llmos login" or "llmos dev" saved, and needs no data
directory.

If the gateway loses its server, the gateway connects to another server. While no server is
reachable, the gateway keeps using the last known routes.`

// Gateway returns the `llmos gateway` command.
func (c *Commands) Gateway() *cobra.Command {
	var selectCluster ClusterSelector
	o, p := &gatewayFlags{}, &processFlags{}
	cmd := &cobra.Command{
		Use: "gateway", Short: "Run a standalone gateway that routes requests to services", Long: gatewayLong, Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos gateway --listen 127.0.0.1:7380\n" +
			"  llmos gateway --listen :443 --gateway-cert chain.pem --gateway-key key.pem",
		RunE: WithInit(func(cmd *cobra.Command, _ []string) error {
			log, err := p.newLogger(c.ErrOut)
			if err != nil {
				return err
			}
			cfg, err := o.buildConfig(log)
			if err != nil {
				return err
			}
			return c.runGateway(cmd.Context(), selectCluster, cfg)
		}),
	}
	selectCluster = c.AddConnectionFlags(cmd)
	o.addFlags(cmd, "listen", ":"+defaultGatewayPort, "")
	p.addLogFlags(cmd)
	return cmd
}

// standaloneGateway is a gateway that runs outside a server process.
type standaloneGateway struct {
	*gateway.Gateway
	client    *client.Client
	creds     *transport.Credentials
	cli       *Commands
	clientDir string // contains the credentials
	log       *slog.Logger
}

func (c *Commands) runGateway(ctx context.Context, selectCluster ClusterSelector, cfg gateway.Config) error {
	dir, servers, err := selectCluster()
	if err != nil {
		return err
	}
	file, creds, err := credentials.Load(dir)
	if err != nil {
		return err
	}
	if len(servers) == 0 {
		servers = file.Servers
	}
	d := &standaloneGateway{cli: c, clientDir: dir, creds: creds, log: cfg.Log}
	d.client = client.New(servers, func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	})
	defer d.client.Close()
	cfg.ReportTraffic = func(ctx context.Context, req *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error) {
		return d.client.ReportTraffic(ctx, req)
	}
	cfg.ListGateways = func(ctx context.Context) ([]string, error) {
		status, err := d.client.GetStatus(ctx, &pb.GetStatusRequest{})
		return status.GetGateways(), err
	}
	cfg.Relay = func(ctx context.Context, _ *pb.ForwardStart) (pb.ClusterService_ConnectReplicaClient, error) {
		return d.client.ConnectReplica(ctx)
	}
	cfg.CA = &gateway.ClusterCA{Trusted: creds.TrustedCAs}
	cfg.CA.Issue = func(ctx context.Context, req *pb.IssueGatewayCertificateRequest) (*pb.RenewResponse, error) {
		return d.client.IssueGatewayCertificate(ctx, req)
	}
	cfg.Host = advertise.DetectHost("", cfg.Listen, servers)
	if d.Gateway, err = gateway.Listen(cfg); err != nil {
		return err
	}
	d.log.Info("gateway started", "addr", d.Addr(), "servers", servers)
	return daemonutil.RunWithSystemdNotify(ctx, c.Getenv(daemonutil.NotifySocketEnvVar), d, func() { d.log.Info("gateway is accepting requests", "addr", d.Addr()) })
}

// Run serves requests until ctx is canceled. The route watch continues until the last request has
// finished.
func (g *standaloneGateway) Run(ctx context.Context) error {
	watching, stop := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { defer close(ended); g.watchRoutes(watching) }()
	go g.refreshCertAndServersLoop(watching)
	err := g.Gateway.Run(ctx)
	stop()
	<-ended
	return err
}

// watchRoutes keeps the routes up to date until ctx is canceled. While no server is reachable, the
// gateway uses the last routes that it received.
func (g *standaloneGateway) watchRoutes(ctx context.Context) {
	for ctx.Err() == nil {
		err := g.client.WatchRoutes(ctx, g.SetRoutes)
		if ctx.Err() != nil {
			return
		}
		g.log.Warn("failed to get routes from the servers; using the last known routes", "err", err)
		_ = ctxtime.Sleep(ctx, gatewayWatchRetryDelay)
	}
}

// refreshCertAndServersLoop periodically renews the certificate if needed and refreshes the server
// list.
func (g *standaloneGateway) refreshCertAndServersLoop(ctx context.Context) {
	for {
		credentials.ProbeServerCA(ctx, g.creds, g.client.Servers())
		if err := g.cli.EnsureValidCertificate(ctx, g.clientDir, g.creds, g.client.Servers()); err != nil {
			g.log.Error("gateway certificate check failed", "err", fault.From(err))
		}
		callCtx, cancel := context.WithTimeout(ctx, gatewayRefreshTimeout)
		_, err := g.client.AskServers(callCtx)
		cancel()
		if err != nil && !errors.Is(err, context.Canceled) {
			g.log.Debug("failed to refresh the server list", "err", err)
		}
		if ctxtime.Sleep(ctx, gatewayRefreshInterval) != nil {
			return
		}
	}
}
