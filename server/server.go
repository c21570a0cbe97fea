package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/fsm"
	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/oomscore"
	"llmos/server/agentsessions"
	"llmos/server/api"
	"llmos/server/audit"
	"llmos/server/autopilot"
	"llmos/server/backup"
	"llmos/server/clock"
	"llmos/server/consensus"
	"llmos/server/gateway"
	"llmos/server/metrics"
	"llmos/server/raftrecovery"
	"llmos/server/web"
	"llmos/transport"
	"llmos/transport/advertise"
	"llmos/transport/gossip"
	"llmos/transport/pprofservice"
)

// Timing for startup and shutdown.
const (
	stopSnapshotTimeout = 10 * time.Second // for the snapshot at shutdown
	drainTimeout        = 2 * time.Second  // for calls in progress at shutdown
	readyPollInterval   = 20 * time.Millisecond
)

// Server is a running llmos server. New starts the server, Run waits for it to stop and Close stops
// it.
type Server struct {
	cfg  Config
	log  *slog.Logger
	addr string // advertised host:port

	dir             *serverDir
	advertiser      *advertise.AddrTracker
	port            *transport.Port
	conns           *connPool
	clock           *clock.Clock
	reverseConns    *agentsessions.ReverseConns
	fsm             *fsm.FSM
	raft            *consensus.Node
	leaderCh        chan bool // leadership changes from Raft
	proposer        *consensus.Proposer
	reader          *consensus.LinearizableReader
	members         *membership
	revokedNodes    agentsessions.RevokedNodes
	grpc            *transport.GRPCServer
	progress        *metrics.ProgressTable
	metricsListener net.Listener     // nil if metrics are disabled
	gateway         *gateway.Gateway // nil if this server runs no gateway
	stopGateway     func()           // drains and stops the gateway
	samples         metrics.NodeSampleCache
	backups         *backup.Scheduler
	peerHosts       sync.Map // the last *pb.ServerStatus of each other server, by ID
	invariants      invariantChecker
	audit           *audit.Log

	leaderTerm atomic.Pointer[leaderTerm] // nil unless this server is the leader and is ready
	ready      chan struct{}

	cancel       context.CancelFunc // stops the background goroutines
	background   sync.WaitGroup
	closeOnce    sync.Once
	usageFlushed atomic.Bool   // set once service usage is flushed for a leadership transfer
	stopping     chan struct{} // closed at shutdown, after the leadership transfer
	closeErr     error

	fatalOnce sync.Once
	fatalErr  error
	fatalCh   chan struct{}
}

var _ api.Backend = (*Server)(nil)

// New opens the data directory, bootstraps or joins a cluster if configured, and starts the server.
// New returns once the port is open; use Ready to wait for a leader. Errors that a user can fix
// have type *fault.Error. ctx applies only to startup.
func New(ctx context.Context, cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg, log: cfg.Log, fsm: fsm.New(), reverseConns: agentsessions.NewReverseConns(), clock: clock.New(), progress: metrics.NewProgressTable(),
		leaderCh: make(chan bool, maxLeadershipChanges),
		ready:    make(chan struct{}), stopping: make(chan struct{}), fatalCh: make(chan struct{}), cancel: func() {}, stopGateway: func() {}}
	for _, step := range []func(context.Context) error{s.openDataDir, s.openPort, s.openRaft, s.openGossip, s.openMetrics, s.openGateway, s.startServices} {
		if err := step(ctx); err != nil {
			return nil, errors.Join(err, s.Close())
		}
	}
	return s, nil
}

// openDataDir is the first startup step. The directory must be locked before any file is used, and
// the port needs the certificate from the directory.
func (s *Server) openDataDir(ctx context.Context) (err error) {
	if s.dir, err = openDataDir(ctx, s.cfg); err != nil {
		return err
	}
	s.log = s.log.With("server", s.dir.id.MemberID)
	if err := s.dir.initUpgradeRecord(time.Now()); err != nil {
		return err
	}
	if s.cfg.Network != nil {
		s.dir.creds.SetNetwork(s.cfg.Network)
	}
	s.conns = newConnPool(s.dir.creds)
	if err := transport.RenewCertificateIfDue(ctx, s.dir.creds, s.renewOwnCertificate, func() error { return s.dir.SaveCredentials(s.dir.creds) }); err != nil {
		s.log.Warn("failed to renew the server certificate; will retry", "err", err)
	}
	s.audit = audit.Open(audit.Config{Dir: s.dir.Path("audit"), ForwardTo: s.cfg.AuditForwardTo, Log: s.log})
	s.backups = backup.NewScheduler(s.dir.Path(backupsDir), s.BackupContents, s.log)
	return nil
}

// renewOwnCertificate issues a new certificate for this server.
func (s *Server) renewOwnCertificate(_ context.Context, csr []byte) ([]byte, error) {
	r, err := s.IssueCertificate(csr, s.dir.creds.Identity(), s.cfg.certificateHosts())
	return transport.RenewedCertificatesDER(r), err
}

// openPort opens the server's port. It runs before Raft and gossip start, because both use and
// advertise the port.
func (s *Server) openPort(context.Context) (err error) {
	if s.port, err = transport.Listen(s.cfg.Listen, s.dir.creds, s.log); err != nil {
		return err
	}
	s.port.SetPublicWebCertificate(s.cfg.WebTLS)
	advertise.WarnAboutLoopbackNames(s.log, s.cfg.Advertise, s.cfg.Listen)
	s.advertiser = advertise.NewAddrTracker(s.dir.Dir, s.cfg.Advertise, s.cfg.Listen, s.knownPeerAddrs())
	s.addr = s.advertiser.Addr(s.port.Addr().Port)
	if s.cfg.Bootstrap && s.cfg.ClientDir != "" {
		return s.dir.writeAdminClientConfig(s.cfg.ClientDir, s.addr)
	}
	return nil
}

// openRaft starts Raft and restores the state. Raft resolves addresses through s.members, which has
// no gossip addresses until openGossip has run.
func (s *Server) openRaft(context.Context) (err error) {
	s.members = &membership{server: s, gossipAddrs: map[string]string{}, raftAddrs: map[string]string{}, health: map[string]*peerProbe{}}
	first, err := s.dir.readFirstStartMode()
	if err != nil {
		return err
	}
	s.raft, err = consensus.Open(consensus.Config{
		ID: s.dir.id.MemberID, DataDir: s.cfg.DataDir, Timing: s.cfg.Timing.Timing, Log: s.log, Audit: s.audit,
		Advertise: s.addr, Listener: s.port.Listener(s.dir.generation.QualifyName(transport.ProtoRaft)),
		Dial: func(ctx context.Context, addr, id string) (net.Conn, error) {
			return transport.DialMember(ctx, addr, s.dir.generation.QualifyName(transport.ProtoRaft), s.dir.creds, pb.MemberRole_MEMBER_ROLE_SERVER, id)
		},
		Locate: s.members.resolveAddr, FetchStatus: s.peerServers().FetchStatus, LeaderCh: s.leaderCh, FirstStart: first,
		OnFatal: s.failFatally, OnInitialized: s.dir.clearFirstStartMode, BeforeVersionRaise: s.beforeVersionRaise,
	}, s.fsm)
	if err != nil {
		return err
	}
	if err := raftrecovery.RecordDirLocation(s.dir.Dir); err != nil { // not fatal: a full disk must not keep the server out of the cluster
		s.log.Warn("failed to record the data directory's location, which is used to detect copied directories", "err", err)
	}
	s.members.refreshRaftAddrs()
	s.proposer = consensus.NewProposer(s.raft, s.ServerID(), s.clock.Now, s.notLeaderError, s.stateVersion)
	s.reader = consensus.NewLinearizableReader(s.raft, s.fsm, s.notLeaderError)
	return nil
}

// openGossip starts gossip. It runs after openRaft, because the Raft configuration provides the
// seed addresses.
func (s *Server) openGossip(context.Context) (err error) {
	profile := gossip.LAN
	if s.cfg.Timing.FastGossip {
		profile = gossip.Fast
	}
	s.members.logRosterError(s.dir.roster.SetName(s.ServerID(), s.cfg.displayName()))
	s.members.gossip, err = gossip.Start(gossip.Config{
		ID: s.ServerID(), ClusterID: s.dir.generation.QualifyName(s.ClusterID()), Keys: s.dir.keys.GossipKeys(), Port: s.port,
		Meta:  gossip.Meta{Role: pb.MemberRole_MEMBER_ROLE_SERVER, Name: s.cfg.displayName(), Addr: s.addr},
		Creds: s.dir.creds, Log: s.log.With("part", "gossip"), Profile: profile,
	})
	if err != nil {
		return fmt.Errorf("cannot start the gossip protocol: %w", err)
	}
	return nil
}

// startServices starts the background goroutines. The port starts serving after the handlers for
// all protocols are set up.
func (s *Server) startServices(context.Context) error {
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	services := &web.LocalInvoker{}
	services.AddInterceptors(audit.Interceptors(s.audit, s))
	services.AddInterceptors(api.Interceptors(s, s.log))
	s.grpc = transport.NewGRPCServer(slices.Concat(transport.StaticWindowOptions(), services.ServerOptions())...)
	grpcAndHTTP := services.TeeRegistrar(s.grpc)
	api.RegisterServices(grpcAndHTTP, s, s.log)
	pb.RegisterSessionServiceServer(s.grpc, &sessionService{server: s})
	api.RegisterAdminServices(s.grpc, s)
	api.RegisterSecretServices(grpcAndHTTP, s)
	api.RegisterNotifyService(grpcAndHTTP, s)
	audit.RegisterService(grpcAndHTTP, s.ServerID(), s.audit, audit.PeerServers(s.peerServers()), func(who string) []string { return access.MemberIDs(s.fsm.State(), who) })
	pprofservice.RegisterService(s.grpc, profileTargetDialer(s.ServerID(), s.peerServers(), s.LocalState, s.AgentConn))
	s.port.OnRejectedCertificate = s.auditRejectedCertificate
	listener := s.port.Listener(transport.ProtoGRPC)
	s.background.Go(func() {
		if err := s.grpc.Serve(listener); err != nil && ctx.Err() == nil {
			s.failFatally(fmt.Errorf("cannot serve gRPC on %s: %w", s.addr, err))
		}
	})
	webListener := s.port.Listener(transport.ProtoHTTP)
	s.background.Go(func() { web.Serve(ctx, webListener, services, s, s.log) })
	loops := []func(context.Context){
		s.monitorLeadership,
		s.members.run,
		s.members.joinGossipLoop,
		s.pollVotersAfterRestart,
		s.watchAddress,
		s.watchGeneration,
		s.trackPeerHosts,
		s.signalReadyOnLeader,
	}
	for _, run := range loops {
		s.background.Go(func() { run(ctx) })
	}
	s.startBackups(ctx)
	own := s.port.Listener(transport.ProtoCallback)
	s.background.Go(func() { s.reverseConns.Serve(own) })
	relayed := s.port.Listener(transport.ProtoRelay)
	s.background.Go(func() { transport.NewRelay(s.isOutboundOnly).Serve(relayed) })
	s.background.Go(func() {
		transport.RunCertificateRenewal(ctx, s.dir.creds, s.renewOwnCertificate, func() error { return s.dir.SaveCredentials(s.dir.creds) }, s.log)
	})
	s.background.Go(func() {
		if err := s.port.Serve(); err != nil && ctx.Err() == nil {
			s.failFatally(fmt.Errorf("cannot accept connections on %s: %w", s.addr, err))
		}
	})
	if s.metricsListener != nil {
		s.background.Go(func() { s.serveMetrics(ctx) })
	}
	if s.gateway != nil {
		s.startGateway()
	}
	s.log.Info("server started", "cluster", s.ClusterID(), "addr", s.addr, "dir", s.cfg.DataDir)
	return nil
}

// signalReadyOnLeader closes s.ready once another server is known to be the leader or this server
// is ready to lead.
func (s *Server) signalReadyOnLeader(ctx context.Context) {
	for {
		id, _ := s.raft.Leader()
		if id != "" && (id != s.ServerID() || s.leaderTerm.Load() != nil) {
			close(s.ready)
			return
		}
		if ctxtime.Sleep(ctx, readyPollInterval) != nil {
			return
		}
	}
}

// Ready returns a channel that is closed once a leader is known. The leader may be this server.
func (s *Server) Ready() <-chan struct{} { return s.ready }

// Addr returns the server's advertised host:port.
func (s *Server) Addr() string { return s.addr }

// failFatally makes Run stop the server and return err. Only the first call has an effect.
func (s *Server) failFatally(err error) {
	s.fatalOnce.Do(func() {
		if !errors.Is(err, ErrAddressChanged) {
			s.log.Error("stopping the server because of a fatal error", "err", err)
		}
		s.fatalErr = err
		close(s.fatalCh)
	})
}

// Run waits until ctx is done or a fatal error occurs, and then closes the server. It returns the
// fatal error, or otherwise the result of Close.
func (s *Server) Run(ctx context.Context) error {
	oomscore.Protect()
	select {
	case <-ctx.Done():
		return s.Close()
	case <-s.fatalCh:
		if err := s.Close(); err != nil { // only logged: the fatal error is the root cause
			s.log.Warn("failed to shut down cleanly after a fatal error", "err", err)
		}
		return s.fatalErr
	}
}

// Close stops the server. It transfers leadership, leaves gossip, waits briefly for calls in
// progress, and releases the port and the data directory. The server remains a member of the
// cluster. Close is idempotent.
func (s *Server) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.shutdown() })
	return s.closeErr
}

// snapshotBeforeStop spares the next start the replay of the log, which a later release might do.
func (s *Server) snapshotBeforeStop() {
	done := make(chan error, 1)
	go func() { done <- s.raft.Snapshot() }()
	select {
	case err := <-done:
		if err != nil {
			s.log.Warn("failed to take a snapshot before the stop; the next start replays the log", "err", err)
		}
	case <-time.After(stopSnapshotTimeout):
	}
}

// shutdown reverses the steps of New. It drains the gateway first and then transfers leadership
// while all components still work, so the other servers do not have to wait for an election
// timeout.
func (s *Server) shutdown() error {
	failed := s.hasFailed()
	s.stopGateway()
	if s.raft != nil && !failed {
		s.stepDownGracefully()
	}
	close(s.stopping)
	s.cancel()
	var errs []error
	if s.members != nil && s.members.gossip != nil && !failed {
		if err := s.members.gossip.Leave(gossipLeaveTimeout); err != nil {
			s.log.Debug("failed to announce this server's shutdown by gossip", "err", err)
		}
	}
	if s.grpc != nil {
		stopped := make(chan struct{})
		go func() { s.grpc.GracefulStop(); close(stopped) }()
		select {
		case <-stopped:
		case <-time.After(drainTimeout):
			s.grpc.Stop()
		}
	}
	clean := true // false if Raft did not stop cleanly; proposals may then never complete
	if s.raft != nil {
		s.proposer.Stop()
		if !failed {
			s.snapshotBeforeStop()
		}
		err := s.raft.Close()
		errs = append(errs, err)
		if clean = err == nil && s.raft.DiskError() == nil; clean {
			s.proposer.Wait()
		}
	}
	if s.members != nil && s.members.gossip != nil {
		errs = append(errs, s.members.gossip.Close())
	}
	if s.conns != nil {
		errs = append(errs, s.conns.Close(), s.reverseConns.Close())
	}
	if s.port != nil {
		errs = append(errs, s.port.Close())
	}
	if s.metricsListener != nil {
		_ = s.metricsListener.Close()
	}
	s.waitForBackground(clean)
	s.audit.Close()
	if s.dir != nil {
		errs = append(errs, s.dir.Close())
	}
	return errors.Join(errs...)
}

// waitForBackground waits for the background goroutines. If Raft did not stop cleanly, the wait is
// limited to drainTimeout, because goroutines may be blocked on Raft forever and the process must
// still exit.
func (s *Server) waitForBackground(clean bool) {
	done := make(chan struct{})
	go func() { s.background.Wait(); close(done) }()
	if clean {
		<-done
		return
	}
	select {
	case <-done:
	case <-time.After(drainTimeout):
		s.log.Warn("timed out waiting for background work to stop")
	}
}

func (s *Server) hasFailed() bool {
	select {
	case <-s.fatalCh:
		return true
	default:
		return false
	}
}

// stepDownGracefully transfers leadership to another voter, if there is one. It waits at most
// leaderTransferTimeout for the transfer.
func (s *Server) stepDownGracefully() {
	members, _, err := s.raft.Members()
	if err != nil || !s.raft.IsLeader() {
		return
	}
	s.flushServiceUsage()
	if len(autopilot.OtherVoters(members, s.ServerID())) == 0 {
		return
	}
	done := make(chan error, 1)
	go func() { done <- s.transferLeadership() }()
	select {
	case err := <-done:
		if err != nil {
			s.log.Warn("failed to transfer leadership; the other servers will elect a new leader", "err", err)
		}
	case <-time.After(leaderTransferTimeout):
		s.log.Warn("timed out transferring leadership; the other servers will elect a new leader")
	}
}

// transferLeadership transfers leadership to the voter that can take over soonest.
func (s *Server) transferLeadership() error {
	members, _, _ := s.raft.Members() // on error, Raft picks the target
	return s.raft.TransferLeadership(consensus.PickTransferTarget(autopilot.OtherVoters(members, s.ServerID()), s.fsm.State().Index(), s.peerServers().FetchStatus))
}

// notLeaderError returns a NOT_LEADER error with the leader's address, if known. If no other leader
// is known and the server is stopping, it returns consensus.StoppingError instead.
func (s *Server) notLeaderError() error {
	_, addr := s.raft.Leader()
	f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "server %s is not the leader", s.ServerID())
	if addr == "" || addr == s.addr {
		select {
		case <-s.stopping:
			return consensus.StoppingError()
		default:
		}
		return f.Hint("no leader is currently known; try again in a moment")
	}
	f.Fault.LeaderAddr = addr
	return f.Hint("send the request to the leader at %s", addr)
}
