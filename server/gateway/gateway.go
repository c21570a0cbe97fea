// Package gateway implements the OpenAI-compatible HTTP proxy in front of services. The model name
// in the request body, or the service name in the path, selects the service. Package balance then
// selects a replica. The gateway authenticates API keys, enforces rate limits, queues, retries and
// hedges requests, and quarantines requests that crash replicas.
//
// A gateway receives its routes through SetRoutes and keeps using the last routes while the cluster
// is unreachable. It reports traffic to the leader, which makes all scaling decisions. Every server
// runs a gateway, and `llmos gateway` runs a standalone one. DESIGN.md explains why the package
// implements HTTP/1.1 itself.
package gateway

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/batch"
)

const (
	defaultMaxClients   = 20_000           // default for Config.MaxClients, if the file descriptor limit allows
	maxIdleScan         = 256              // connections scanned for an idle one to evict at the client limit
	maxAdmitTries       = 5                // attempts to admit a connection; 10 ms in total
	defaultBodyMemory   = 256 << 20        // default for Config.MaxBodyMemory
	defaultDrainTimeout = 30 * time.Second // default for Config.DrainTimeout
	reportInterval      = time.Second
	acceptRetryDelay    = 50 * time.Millisecond // after an accept error, such as too many open files
)

// Config configures a Gateway.
type Config struct {
	// Listen is the host:port to listen on. Port 0 selects a free port.
	Listen string
	// Host is the name or address that remote clients use when the gateway listens on all
	// interfaces. The gateway reports the resulting URL to the leader for display to users. If Host
	// is empty, such a gateway advertises no URL.
	Host string
	// CA issues the gateway's TLS certificate. If CA and TLS are nil, the gateway serves only plain HTTP.
	CA *ClusterCA
	// Names lists up to MaxNames additional DNS names and IP addresses for the certificate from CA.
	Names []string
	// TLS, from LoadTLSConfig, replaces the certificate from CA for clients other than llmos itself.
	TLS *tls.Config
	// AllowPlainHTTP lets other hosts use plain HTTP. Loopback connections always may.
	AllowPlainHTTP bool
	// KeylessUIDs lists the Unix users whose programs on this machine need no API key.
	KeylessUIDs []uint32
	// AllowedOrigins lists the origins that CORS allows; see parseCORSPolicy for the syntax. An
	// empty list allows all origins. Pages still need an API key.
	AllowedOrigins []string
	// MaxBodyMemory limits the total size of buffered request bodies, in bytes. Requests that would
	// exceed the limit are rejected. Zero means 256 MiB.
	MaxBodyMemory int64
	// MaxClients limits the number of concurrent client connections. Zero means one third of the
	// process's file descriptor limit, up to 20,000.
	MaxClients int
	// DrainTimeout is how long requests in flight may take to finish at shutdown. Zero means 30 s.
	DrainTimeout time.Duration
	// FilesDir is the directory for uploaded files. If FilesDir is empty, other gateways store the
	// files.
	FilesDir string
	// ListGateways returns the URLs of the cluster's gateways, which may also store files. If
	// ListGateways is nil, the gateway has no peers.
	ListGateways func(context.Context) ([]string, error)
	// ReportTraffic sends a traffic report to the leader. The gateway resends a report that failed.
	ReportTraffic func(context.Context, *pb.ReportTrafficRequest) (*pb.ReportTrafficResponse, error)
	// Relay connects to replicas that the gateway cannot reach directly. If Relay is nil, the gateway
	// makes only direct connections.
	Relay RelayFunc
	// Log receives notable events. Individual requests are not logged.
	Log *slog.Logger
}

// Gateway is an HTTP proxy for services. Create a Gateway with Listen and start it with Run.
type Gateway struct {
	cfg             Config
	listener        net.Listener
	tlsConfig       *tls.Config         // nil if the gateway has no certificate
	clusterCert     *clusterCertificate // nil without Config.CA
	seed            uint64
	bodyMemory      *memoryBudget
	storedResponses storedResponseIndex
	batchServer     *batch.Server
	requestCounter  atomic.Uint64 // number of generated request IDs
	cors            corsPolicy
	table           atomic.Pointer[routingTable]
	rateLimits      rateLimitSet
	reporter        trafficReporter
	pollTrigger     chan struct{} // wakes pollModelLists

	background      context.Context // canceled when the last request has ended
	stopBackground  context.CancelFunc
	progressChecks  sync.WaitGroup
	progressTimeout time.Duration // if positive, replaces the timeouts of progress checks in tests
	queueTimeout    time.Duration // defaultQueueTimeout, except in tests

	routesMu        sync.Mutex
	removedServices []*service // kept until their remaining traffic has been reported
	readyOnce       sync.Once
	ready           chan struct{}

	draining atomic.Bool
	mu       sync.Mutex
	conns    map[*clientConn]struct{}
	serving  sync.WaitGroup
}

// Listen opens the listening socket and returns a new Gateway. A returned error is a *fault.Error
// for the field "gateway" or "gateway-origins".
func Listen(cfg Config) (*Gateway, error) {
	if len(cfg.AllowedOrigins) == 0 {
		cfg.AllowedOrigins = []string{AnyOrigin}
	}
	cors, err := parseCORSPolicy(cfg.AllowedOrigins)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the gateway cannot listen on %s: %w", cfg.Listen, err).At("gateway", 0).
			Hint("choose an unused address on this host, such as 127.0.0.1:7380")
	}
	cfg.DrainTimeout, cfg.MaxBodyMemory = positiveOrDefault(cfg.DrainTimeout, defaultDrainTimeout), positiveOrDefault(cfg.MaxBodyMemory, defaultBodyMemory)
	cfg.MaxClients = positiveOrDefault(cfg.MaxClients, maxClientsForFDLimit(defaultMaxClients))
	var random [16]byte
	_, _ = rand.Read(random[:]) // never fails
	g := &Gateway{cfg: cfg, listener: l, cors: cors, queueTimeout: defaultQueueTimeout, bodyMemory: newMemoryBudget(cfg.MaxBodyMemory), seed: binary.LittleEndian.Uint64(random[:8]), ready: make(chan struct{}), conns: map[*clientConn]struct{}{},
		rateLimits: rateLimitSet{byName: map[string]*rateLimit{}}, pollTrigger: make(chan struct{}, 1)}
	g.reporter = trafficReporter{g: g, gatewayID: "g-" + hex.EncodeToString(random[8:]), trigger: make(chan struct{}, 1), adapterTrigger: make(chan struct{}, 1), charges: map[tokenChargeKey]*pb.TokenCharge{}}
	g.table.Store(newRoutingTable(0))
	g.background, g.stopBackground = context.WithCancel(context.Background())
	if cfg.CA != nil {
		g.clusterCert = &clusterCertificate{ca: cfg.CA, hosts: g.certificateHosts(), log: cfg.Log, ready: make(chan struct{})}
	}
	g.tlsConfig = g.serverTLSConfig()
	g.batchServer = batch.NewServer(batch.ServerConfig{Dir: cfg.FilesDir, ListGateways: cfg.ListGateways, SelfURL: g.URL,
		DialPeerTLS: g.dialPeer, Dial: g.dialInProcess, DrainTimeout: cfg.DrainTimeout, Log: cfg.Log})
	return g, nil
}

// Addr returns the host:port that the gateway listens on.
func (g *Gateway) Addr() string { return g.listener.Addr().String() }

// URL returns the base URL for clients, or "" if the gateway listens on all interfaces and
// Config.Host is empty.
func (g *Gateway) URL() string {
	host := g.host()
	if host == "" {
		return ""
	}
	_, port, _ := net.SplitHostPort(g.Addr())
	if g.cfg.TLS != nil || g.RequiresTLS() && !isLoopbackHost(host) {
		return "https://" + net.JoinHostPort(host, port)
	}
	return "http://" + net.JoinHostPort(host, port)
}

// host returns the name or address at which clients reach the gateway, or "" if that is unknown.
func (g *Gateway) host() string {
	if ip := g.listener.Addr().(*net.TCPAddr).IP; !ip.IsUnspecified() {
		return ip.String()
	}
	return g.cfg.Host
}

// Ready returns a channel that is closed after the first call to SetRoutes.
func (g *Gateway) Ready() <-chan struct{} { return g.ready }

func (g *Gateway) markReady() { g.readyOnce.Do(func() { close(g.ready) }) }

// Run serves requests until ctx is canceled. Run then stops accepting requests, waits up to
// Config.DrainTimeout for requests in flight, and sends a final report to the leader.
func (g *Gateway) Run(ctx context.Context) error {
	var work sync.WaitGroup
	if g.clusterCert != nil {
		work.Go(func() { g.clusterCert.run(g.background) })
	}
	work.Go(func() { g.reporter.run(g.background) })
	work.Go(func() { g.pollEngineMetrics(g.background) })
	work.Go(func() { g.pollModelLists(g.background) })
	work.Go(func() {
		select {
		case <-g.ready:
		case <-ctx.Done():
		}
		g.batchServer.Run(ctx)
	})
	closing := context.AfterFunc(ctx, func() {
		g.draining.Store(true)
		_ = g.listener.Close()
	})
	defer closing()
	err := g.acceptLoop()
	g.drainConns()
	g.stopBackground()
	work.Wait()
	g.progressChecks.Wait()
	g.reporter.sendFinalReport()
	for _, s := range g.table.Load().services {
		s.closeIdleConns(time.Now(), true)
	}
	return err
}

func (g *Gateway) acceptLoop() error {
	for {
		nc, err := g.listener.Accept()
		if g.draining.Load() {
			if err == nil {
				_ = nc.Close()
			}
			return nil
		}
		if errors.Is(err, net.ErrClosed) {
			return err
		}
		if err != nil {
			g.cfg.Log.Warn("failed to accept a gateway connection", "err", err)
			time.Sleep(acceptRetryDelay)
			continue
		}
		c := newClientConn(g, nc)
		if !g.admitConn(c) {
			_ = nc.Close()
			continue
		}
		g.serving.Go(func() {
			defer g.removeConn(c)
			c.serve()
		})
	}
}

// admitConn registers c and reports whether c was admitted. At the client limit, admitConn evicts
// an idle connection. It retries briefly, because a connection takes a moment to become idle after
// a response.
func (g *Gateway) admitConn(c *clientConn) (ok bool) {
	for try := 0; try < maxAdmitTries && !ok; try++ {
		time.Sleep(time.Duration(try) * time.Millisecond)
		g.mu.Lock()
		if ok = len(g.conns) < g.cfg.MaxClients || g.evictIdleConn(); ok {
			g.conns[c] = struct{}{}
		}
		g.mu.Unlock()
	}
	return ok
}

// evictIdleConn interrupts one idle client connection to free a slot. It reports whether a
// connection was evicted. g.mu must be held.
func (g *Gateway) evictIdleConn() bool {
	scanned := 0
	for c := range g.conns { // unordered: any idle connection will do
		if c.idle.CompareAndSwap(true, false) {
			return c.socket.SetReadDeadline(expiredDeadline) == nil
		}
		if scanned++; scanned == maxIdleScan {
			break
		}
	}
	return false
}

func (g *Gateway) removeConn(c *clientConn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.conns, c)
}

// drainConns closes idle connections and waits for requests in flight. Connections that are still
// open after Config.DrainTimeout are closed.
func (g *Gateway) drainConns() {
	g.draining.Store(true)
	each := func(do func(*clientConn)) {
		g.mu.Lock()
		defer g.mu.Unlock()
		for c := range g.conns {
			do(c)
		}
	}
	each((*clientConn).interruptIfIdle)
	cut := time.AfterFunc(g.cfg.DrainTimeout, func() { each(func(c *clientConn) { _ = c.socket.Close() }) })
	defer cut.Stop()
	g.serving.Wait()
}
