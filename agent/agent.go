// Package agent implements the llmos node agent. The agent joins the cluster, maintains a session
// with the leader and supervises the tasks on its node. It makes no placement decisions.
//
// components.go builds the agent's components, and events.go lists the events that the supervisor
// handles. Package reconcile decides which tasks to start and stop, taskenv prepares their
// environment, and exec runs them. Package content stores checkpoints and artifacts, logstore
// retains logs, and nodestatus reports the node's state.
//
// The agent limits a task with a fractional device to its granted memory. The hardware enforces the
// limit for a MIG slice, and MPS enforces it for tasks of the MPS user. The agent also polls device
// usage every 2 s and kills a task that exceeds its grant in two consecutive polls. During those 2
// to 4 s, another task on the device may run out of memory. A job that cannot tolerate this should
// request MIG slices.
//
// All persistent state is in the data directory. Tasks continue to run when the servers are
// unreachable or the agent exits, and the next agent process adopts them.
package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/oomscore"
	"llmos/transport"
	"llmos/transport/advertise"
)

// Agent is a node agent. Create it with New, call Run at most once, and always call Close.
type Agent struct {
	cfg             Config
	hasExplicitName bool // true if the user set Config.Name
	dataDir         *dataDir
	ready           chan struct{}

	readyOnce sync.Once // closes ready on the first start only, not on restarts

	mu   sync.Mutex
	addr string
}

// New validates cfg, then locks and reads the data directory, creating it if necessary. Joining the
// cluster and listening are left to Run. Errors are of type *fault.Error.
func New(cfg Config) (*Agent, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Executable == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot find the path of the llmos binary: %w", err)
		}
		cfg.Executable = self
	}
	h, err := openDataDir(cfg)
	if err != nil {
		return nil, err
	}
	logUnreachableDataDir(cfg, h.Path())
	return &Agent{cfg: cfg, hasExplicitName: cfg.Name != "", dataDir: h, ready: make(chan struct{})}, nil
}

// Ready returns a channel that is closed once the agent has joined the cluster and is listening. A
// session with the leader may not be open yet.
func (a *Agent) Ready() <-chan struct{} { return a.ready }

// ID returns the node ID, or "" if the agent has not joined a cluster.
func (a *Agent) ID() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.dataDir.id.MemberID
}

// Addr returns the host:port at which servers reach the agent, or "" before the agent is ready.
func (a *Agent) Addr() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.addr
}

// Close unlocks the data directory. It must not be called while Run is running.
func (a *Agent) Close() error { return a.dataDir.Close() }

// Run joins the cluster if necessary and serves until ctx is canceled, in which case it returns
// nil. Tasks keep running after Run returns.
func (a *Agent) Run(ctx context.Context) error {
	oomscore.Protect()
	if !a.dataDir.joined {
		if err := a.joinCluster(ctx); err != nil {
			return err
		}
	}
	for {
		if !a.hasExplicitName {
			a.cfg.Name = a.dataDir.defaultNodeName()
		}
		if err := a.runUntilRestart(ctx); !errors.Is(err, errRestart) {
			return err
		}
	}
}

// errRestart indicates that the agent must rebuild its components because its address, its name or
// the cluster generation changed.
var errRestart = errors.New("the agent's address or name has changed")

// runUntilRestart builds the agent's components and serves until ctx is canceled or a restart is
// needed (errRestart). Tasks keep running across a restart.
func (a *Agent) runUntilRestart(ctx context.Context) error {
	port, err := transport.Listen(a.cfg.Listen, a.dataDir.creds, a.cfg.Log)
	if err != nil {
		return err
	}
	defer port.Close()
	j, err := openJournal(a.dataDir.Path(), a.cfg.Log)
	if err != nil {
		return err
	}
	defer j.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	advertise.WarnAboutLoopbackNames(a.cfg.Log, a.cfg.Advertise, a.cfg.Listen)
	place := advertise.NewAddrTracker(a.dataDir.Dir, a.cfg.Advertise, a.cfg.Listen, a.dataDir.knownServerAddrs(a.cfg))
	addr := place.Addr(port.Addr().Port)
	p, err := a.buildComponents(ctx, port, addr, j)
	if err != nil {
		return err
	}
	p.sessions.checkAddrChanged, p.sessions.renameOnConflict = place.ObserveServerContact, a.renameOnConflict
	// p.run waits for all loops, so the deferred calls close nothing that unblocked work still uses.
	defer p.close()
	a.mu.Lock()
	a.addr = addr
	a.mu.Unlock()
	a.cfg.Log.Info("agent ready", "node", a.ID(), "name", a.cfg.Name, "addr", addr, "cluster", a.dataDir.id.ClusterID)
	a.readyOnce.Do(func() {
		close(a.ready)
		if a.cfg.RunsTasksAsRoot() {
			a.cfg.Log.Warn("tasks that do not specify a user run as root on this node; to run them as another user, start the agent with --user")
		}
	})
	return p.run(ctx, cancel)
}

func (a *Agent) joinCluster(ctx context.Context) error {
	joining := *a.dataDir
	if err := joining.joinCluster(ctx, a.cfg); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	*a.dataDir = joining
	return nil
}

// run runs the background loops until ctx is canceled or a listener fails. It stops the loops
// before it closes the port, so that gossip can announce that the node is leaving.
func (c *components) run(ctx context.Context, cancel context.CancelFunc) error {
	c.devices.EnableSelfTests(c.cfg.Executable, c.linkMonitor)
	var work, serving sync.WaitGroup
	failed := make(chan error, 4)
	serve := func(what string, f func() error) {
		serving.Go(func() {
			defer cancel() // stop the whole agent if any listener stops
			if err := f(); err != nil && ctx.Err() == nil {
				failed <- fmt.Errorf("%s: %w", what, err)
			}
		})
	}
	// The port rejects a protocol that has no listener, so create the listeners before serving.
	requests, bulk := c.port.Listener(transport.ProtoGRPC), c.port.Listener(transport.ProtoBulk)
	direct := c.port.Listener(transport.ProtoDirect)
	serving.Go(func() { c.transfers.ServeDirect(direct) })
	serve("cannot accept connections", c.port.Serve)
	serve("cannot serve gRPC requests", func() error { return c.server.Serve(requests) })
	serve("cannot serve content to other nodes", func() error { return c.content.ServePeers(ctx, bulk) })
	work.Go(c.setUpSharedDir(ctx))
	work.Go(func() { c.supervisor.run(ctx) })
	work.Go(func() {
		if err := c.sessions.run(ctx); err != nil {
			failed <- err
			cancel()
		}
	})
	work.Go(func() { c.departure.run(ctx) })
	work.Go(func() { c.localData.run(ctx) })
	work.Go(func() { c.supervisor.volumes.Run(ctx) })
	work.Go(func() { c.supervisor.runner.hooks.Run(ctx) })
	work.Go(func() { c.content.Run(ctx) })
	work.Go(func() { c.supervisor.runner.results.Run(ctx) })
	work.Go(func() { c.logs.Run(ctx) })
	work.Go(func() { c.linkMonitor.Run(ctx) })
	work.Go(func() { c.site.RunMaintenance(ctx) })
	work.Go(func() { c.taskNetwork.run(ctx) })
	work.Go(func() { c.reachability.Run(ctx, c.dataDir.dialServer, c.server.Serve) })
	work.Go(func() { c.watchDeviceInventory(ctx) })
	work.Go(func() { runPeriodically(ctx, imageGCInterval, func(time.Time) { c.driver.PruneImages() }) })
	work.Go(func() { runPeriodically(ctx, portReleaseInterval, func(time.Time) { c.site.SoloPorts.ReleaseEnded() }) })
	work.Go(func() { c.devices.Run(ctx) })
	work.Go(func() { c.runtimeMonitor.Run(ctx, c.cfg.inventoryInterval(), c.driver.RemoveStaleResources) })
	work.Go(func() {
		transport.RunCertificateRenewal(ctx, c.dataDir.creds, c.renewCertificate, c.saveCredentials, c.cfg.Log)
	})
	work.Go(func() { c.runKeyRotation(ctx) })
	work.Go(func() { c.discovery.run(ctx) })
	if c.gossip != nil {
		work.Go(func() { c.maintainGossip(ctx) })
	}
	<-ctx.Done()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		work.Wait()
		c.stopGRPCServer()
		_ = c.port.Close()
		serving.Wait()
	}()
	select {
	case <-stopped:
	case <-time.After(shutdownTimeout):
		c.cfg.Log.Warn("stopping without waiting for blocked work", "blocked_paths", c.supervisor.paths.Blocked())
	}
	var errs []error
	for range len(failed) {
		errs = append(errs, <-failed)
	}
	return errors.Join(errs...)
}

// shutdownTimeout limits the wait for the agent's loops, which can block on a hung mount. The next
// agent process recovers their work as it does after a crash.
const shutdownTimeout = 20 * time.Second

// stopGRPCServer stops the gRPC server, giving active RPCs up to grpcStopTimeout to finish.
func (c *components) stopGRPCServer() {
	done := make(chan struct{})
	go func() { c.server.GracefulStop(); close(done) }()
	timer := time.NewTimer(grpcStopTimeout)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
		c.server.Stop()
		<-done
	}
}

// close releases the resources created by buildComponents.
func (c *components) close() {
	if c.gossip != nil {
		_ = c.gossip.Close()
	}
	_ = c.sessions.registered.Close() // the exit of the process also releases the lock
	c.driver.Close()
	c.supervisor.taskAPI.Close()
}
