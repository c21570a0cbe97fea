package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/gofrs/flock"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"llmos/agent/content"
	"llmos/agent/logstore"
	"llmos/agent/nodestatus"
	"llmos/agent/serverconn"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
	"llmos/transport/sessionmsg"
)

const (
	minReconnectDelay = 50 * time.Millisecond
	maxReconnectDelay = 2 * time.Second
	welcomeTimeout    = 5 * time.Second // limit from dialing a server to receiving its welcome message
	// Fixed flow control window; dynamic sizing would cost a ping per message.
	sessionWindowBytes     = 1 << 20
	telemetryInterval      = 500 * time.Millisecond // time between progress messages
	transferReportInterval = time.Second            // time between periodic transfer reports
	// A shorter session does not reset the reconnect backoff.
	minStableSessionDuration = maxReconnectDelay
	minHeartbeatInterval     = 20 * time.Millisecond
	defaultServerTimeout     = 5 * time.Second  // see sessionManager.minServerTimeout
	maxMissedHeartbeats      = 3                // heartbeat intervals without a message before a server times out
	clockReportInterval      = time.Minute      // longest time between reports of this host's clock
	reportAckTimeout         = 15 * time.Second // an unacknowledged report is resent in the next session
	inboundQueueSize         = 16               // server messages buffered for the session loop
)

// sessionManager finds the leader and maintains a session with it. While there is no session, tasks
// keep running and reports are queued.
type sessionManager struct {
	clusterID        string
	location         nodestatus.DataDirLocation
	fence            *serverconn.GenerationFence
	conns            *serverconn.ConnPool
	creds            *transport.Credentials
	addrBook         *serverAddrBook
	supervisor       *supervisor
	content          *content.Manager
	logs             *logstore.Replicator
	outbox           *serverconn.Outbox
	node             *nodestatus.NodeRecord
	minServerTimeout time.Duration // lower bound of the heartbeat timeout
	// Records contact with a server and reports whether this node's address changed.
	checkAddrChanged func(server string) (moved bool)
	// Picks a new node name if the servers rejected the current name.
	renameOnConflict func(rejection error) (renamed bool)
	rejoin           func(context.Context, error) (joined bool) // rejoins a rejected node with Config.Token
	onConnected      func(context.Context, *grpc.ClientConn)    // called before the hello message is sent
	outage           serverconn.OutageTracker
	// Window over which reconnects are spread; see serverconn.ReconnectJitter.
	reconnectJitter time.Duration
	cancelSession   sessionCancelPointer
	keyUpdates      chan *pb.MemberKeys         // latest key update from the servers
	revokeNodes     func(nodes []*pb.ShutNode)  // blocks connections to and from revoked nodes
	onDeparture     func(*pb.DepartureProgress) // receives the progress of the host's departure
	onLogHandover   func(*pb.LogHandover)
	registered      *flock.Flock // see registeredFile; may be nil
	log             *slog.Logger
}

// errStaleServer ends a session with a server whose state is older than the state this node has
// seen.
var errStaleServer = errors.New("the server's state is older than the state that this node has already seen")

// errServerUnresponsive ends a session with a server that has stopped responding.
var errServerUnresponsive = errors.New("the server has not responded")

// errSessionClosed indicates that the server closed the session without an error.
var errSessionClosed = errors.New("the server closed the session")

// run maintains a session until ctx is canceled. It returns errRestart if the agent must restart,
// or an error if another host uses this node's identity.
func (s *sessionManager) run(ctx context.Context) error {
	defer s.conns.CloseAll()
	s.supervisor.waitForAdoption(ctx)
	retry := backoff.New(minReconnectDelay, maxReconnectDelay)
	for ctx.Err() == nil {
		wasStable, err := s.tryAllServers(ctx)
		if err != nil {
			return err
		}
		if wasStable {
			retry.Reset()
		}
		delay := retry.Next()
		jittered := delay/2 + rand.N(max(delay, s.reconnectJitter))
		_ = ctxtime.Sleep(ctx, jittered)
	}
	return nil
}

// isConnected reports whether the agent has a stream to a server.
func (s *sessionManager) isConnected() bool { return s.cancelSession.Load() != nil }

// revokedErrorField is the fault field with which servers indicate that this node needs a new join
// token.
const revokedErrorField = "token"

// duplicateIdentityErrorField is the fault field with which servers indicate that another host uses
// this node's identity.
const duplicateIdentityErrorField = "data-dir"

// tryAllServers tries each known server once, following leader redirects, and runs the first
// session that is accepted. wasStable reports whether the reconnect backoff should be reset. A
// non-nil error is fatal or errRestart.
func (s *sessionManager) tryAllServers(ctx context.Context) (wasStable bool, fatalErr error) {
	candidates := s.addrBook.candidates()
	if len(candidates) == 0 {
		s.log.Warn("no server address is known; start the agent with --join HOST:PORT")
	}
	search := serverconn.NewLeaderSearch(s.conns.SortConnectedFirst(candidates))
	for addr, unreachable, ok := search.Next(); ok && ctx.Err() == nil; addr, unreachable, ok = search.Next() {
		start := time.Now()
		sessionCtx := ctx
		if len(unreachable) > 0 {
			sessionCtx = metadata.AppendToOutgoingContext(ctx, compat.UnreachableMetadataKey, strings.Join(unreachable, ","))
		}
		welcomed, err := s.runSession(sessionCtx, addr)
		if ctx.Err() != nil {
			return welcomed, nil
		}
		if errors.Is(err, errRestart) {
			return false, err
		}
		if err != nil && fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT && fault.From(err).Fault.GetField() == duplicateIdentityErrorField {
			return false, fault.From(err)
		}
		if welcomed {
			if s.renameOnConflict != nil && s.renameOnConflict(err) {
				return false, errRestart
			}
			s.log.Info("server session ended; tasks keep running", "server", addr, "error", err)
			if next := serverconn.LeaderAddrFromError(err); next != "" && next != addr || errors.Is(err, errStaleServer) || errors.Is(err, errServerUnresponsive) {
				s.addrBook.setLeader(next)
			}
			return time.Since(start) >= minStableSessionDuration, nil
		}
		if s.rejoin != nil && fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED && fault.From(err).Fault.GetField() == revokedErrorField && s.rejoin(ctx, err) {
			return true, nil
		}
		s.log.Debug("failed to open a server session", "server", addr, "error", err)
		s.outage.RecordFailure(addr, err)
		if next := search.RecordFailure(addr, err); next != "" {
			s.addrBook.setLeader(next)
		}
	}
	s.addrBook.setLeader("")
	s.outage.WarnIfProlonged(time.Now(), s.log)
	return false, nil
}

// leaderSession is the state of one open session.
type leaderSession struct {
	*sessionManager
	stream              grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage]
	addr                string
	welcomed            bool
	hasFullDesiredState bool // the full desired state has been received
	heartbeat           *time.Ticker
	heartbeatInterval   time.Duration
	lastReceived        time.Time     // time of the last message from the server
	lastClockReport     time.Time     // time at which this host's clock was last reported
	ackedSeq            uint64        // highest report sequence number acknowledged
	timeoutAllowance    time.Duration // see serverconn.LeaderTimeoutAllowance
	ackedAt             time.Time     // last time an acknowledgment arrived or none was outstanding

	lastTransferReport time.Time

	desiredParts sessionmsg.DesiredJoiner
	prober       *serverconn.NetworkProber
}

// runSession opens a session with the server at addr and runs it until it ends.
func (s *sessionManager) runSession(parent context.Context, addr string) (welcomed bool, err error) {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	conn, err := s.conns.Acquire(addr)
	if err != nil {
		return false, fmt.Errorf("dial %s: %w", addr, err)
	}
	defer func() { s.conns.Release(conn, err) }()
	timeout := time.AfterFunc(welcomeTimeout, func() { s.conns.ReportTimeout(conn); cancel() })
	defer timeout.Stop()
	stream, err := pb.NewSessionServiceClient(conn).Connect(ctx)
	if err != nil {
		return false, fmt.Errorf("open a session with %s: %w", addr, err)
	}
	// Check before the hello message reports a stale address.
	if s.checkAddrChanged != nil && s.checkAddrChanged(addr) {
		return false, errRestart
	}
	if s.onConnected != nil {
		s.onConnected(ctx, conn.ClientConn)
	}
	l := &leaderSession{sessionManager: s, stream: stream, addr: addr, heartbeat: time.NewTicker(time.Hour)}
	defer l.heartbeat.Stop()
	l.prober = serverconn.NewNetworkProber(s.creds, s.log)
	s.cancelSession.Store(&cancel)
	defer s.cancelSession.Store(nil)
	s.outbox.ResetForNewSession()
	node, changed := s.node.Watch()
	hello := &pb.Hello{Node: node, Tasks: s.supervisor.taskReports(), SeenIndex: s.supervisor.seenIndex.Load(), ClusterId: s.clusterID, Protocol: compat.ProtocolVersion,
		Host: s.location.Host, Folder: s.location.FileID, Generation: s.fence.Current().Number, GenerationTag: s.fence.Current().Tag,
		// Servers of the previous release read these fields.
		AcceptsDesiredParts: true, AcceptsPartialHoldings: true, AcceptsPeerHosts: true, AcceptsNetworkProbes: true}
	inbound := make(chan *pb.ServerMessage, inboundQueueSize)
	failed := make(chan error, 1)
	var receiving sync.WaitGroup
	receiving.Go(func() { l.receiveLoop(ctx, inbound, failed) })
	defer receiving.Wait()
	defer cancel()
	err = l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}})
	if err == nil {
		err = l.runEventLoop(ctx, changed, inbound, failed, func() { timeout.Stop() })
	}
	if err = resolveStreamError(err, inbound, failed); err != nil {
		err = fmt.Errorf("session with %s: %w", addr, err)
	}
	return l.welcomed, err
}

// send sends a message, in parts if it is too large. io.EOF means that the stream has ended and
// receiveLoop has the cause.
func (l *leaderSession) send(m *pb.AgentMessage) error {
	parts := sessionmsg.FitAgentMessage(m)
	if parts == nil {
		return l.stream.Send(m)
	}
	for _, part := range parts {
		if err := l.stream.Send(part); err != nil {
			return err
		}
	}
	return nil
}

func (l *leaderSession) receiveLoop(ctx context.Context, inbound chan<- *pb.ServerMessage, failed chan<- error) {
	for {
		m, err := l.stream.Recv()
		if errors.Is(err, io.EOF) {
			err = errSessionClosed // io.EOF is reserved for send; see resolveStreamError
		}
		if err != nil {
			failed <- err
			return
		}
		select {
		case inbound <- m:
		case <-ctx.Done():
			failed <- ctx.Err()
			return
		}
	}
}

// resolveStreamError replaces an io.EOF from send with the actual error from receiveLoop.
func resolveStreamError(err error, inbound <-chan *pb.ServerMessage, failed <-chan error) error {
	for errors.Is(err, io.EOF) {
		select {
		case <-inbound:
		case err = <-failed:
			return err
		}
	}
	return err
}

// runEventLoop handles server messages in order and sends all messages after the hello. It is the
// stream's only sender.
func (l *leaderSession) runEventLoop(ctx context.Context, inventory <-chan struct{}, inbound <-chan *pb.ServerMessage, failed <-chan error, welcome func()) error {
	telemetry := time.NewTicker(telemetryInterval)
	defer telemetry.Stop()
	var reports, transfers, leases <-chan struct{} // nil until the welcome message arrives
	var listRequests <-chan *pb.GangListRequest
	for {
		var err error
		select {
		case <-ctx.Done():
			_ = l.stream.CloseSend()
			return ctx.Err()
		case err = <-failed:
			return err
		case m := <-inbound:
			if err = l.handleServerMessage(m); err == nil && l.welcomed && reports == nil {
				welcome()
				reports = l.outbox.Ready()
				listRequests = l.supervisor.gangLists.requests
				transfers, leases = l.content.Fetcher.Changed(), l.supervisor.runner.leases.reportsReady()
				err = l.sendTelemetry() // a new leader has no progress data
			}
		case <-reports:
			if r := l.outbox.TakeReports(); r != nil {
				// Send a task's final progress before the report that it has ended.
				if err = l.sendTelemetry(); err == nil {
					err = l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: r}})
				}
			}
		case <-leases:
			err = l.send(l.supervisor.runner.leases.takeReports())
		case req := <-listRequests:
			err = l.send(&pb.AgentMessage{Message: &pb.AgentMessage_GangListRequest{GangListRequest: req}})
		case result := <-l.prober.Results:
			err = l.send(&pb.AgentMessage{Message: &pb.AgentMessage_NetworkProbeResult{NetworkProbeResult: result}})
		case <-transfers:
			err = l.sendTransferReport()
		case <-telemetry.C:
			if err = l.sendTelemetry(); err == nil && time.Since(l.lastTransferReport) > transferReportInterval {
				err = l.sendTransferReport()
			}
		case <-l.heartbeat.C:
			err = l.sendHeartbeat(time.Now())
		case <-inventory:
			var node *pb.Node
			node, inventory = l.node.Watch()
			err = l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Inventory{Inventory: node}})
		}
		if err != nil {
			return err
		}
	}
}

// sendHeartbeat sends a heartbeat and checks that the server is responsive. If the server has sent
// nothing for a while, it sends an empty report to make the server repeat its last acknowledgment.
// The agent thus detects a hung or unreachable server in seconds rather than after a TCP timeout.
func (l *leaderSession) sendHeartbeat(now time.Time) error {
	if l.outbox.UnackedCount() == 0 {
		l.ackedAt = now
	}
	sinceReceived := now.Sub(l.lastReceived)
	switch {
	case sinceReceived > l.heartbeatTimeout()+l.timeoutAllowance:
		return fmt.Errorf("%w for %s", errServerUnresponsive, sinceReceived.Round(time.Millisecond))
	case now.Sub(l.ackedAt) > reportAckTimeout:
		return fmt.Errorf("%w to the agent's status reports", errServerUnresponsive)
	}
	requestAck := sinceReceived+l.heartbeatInterval > l.minServerTimeout*3/5+l.timeoutAllowance
	if !requestAck || now.Sub(l.lastClockReport) >= clockReportInterval {
		l.lastClockReport = now
		if err := l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{TimeMs: now.UnixMilli()}}}); err != nil || !requestAck {
			return err
		}
	}
	return l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: &pb.Reports{Seq: l.ackedSeq}}})
}

// heartbeatTimeout returns how long the session may go without a message from the server. The
// timeout is several heartbeat intervals, or fewer if the interval is long.
func (l *leaderSession) heartbeatTimeout() time.Duration {
	return max(l.minServerTimeout, min(maxMissedHeartbeats*l.heartbeatInterval, defaultServerTimeout), l.heartbeatInterval*7/4)
}

// sendTelemetry sends changed task progress and the latest node sample. It does nothing before the
// welcome message.
func (l *leaderSession) sendTelemetry() error {
	if !l.welcomed {
		return nil
	}
	p, node := l.outbox.TakeProgress(), l.outbox.TakeNodeSample()
	if len(p) == 0 && node == nil {
		return nil
	}
	return l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Progress: p, Node: node}}})
}

// sendTransferReport reports the state of this node's content fetches.
func (l *leaderSession) sendTransferReport() error {
	if !l.welcomed {
		return nil
	}
	l.lastTransferReport = time.Now()
	if t := l.content.Fetcher.TransferReport(); t != nil {
		return l.send(&pb.AgentMessage{Message: &pb.AgentMessage_Transfers{Transfers: t}})
	}
	return nil
}

func (l *leaderSession) handleServerMessage(m *pb.ServerMessage) error {
	now := time.Now()
	l.lastReceived = now
	l.supervisor.lastServerContact.Store(&now)
	switch m := m.GetMessage().(type) {
	case *pb.ServerMessage_Welcome:
		w := m.Welcome
		if w.GetClusterId() != l.clusterID {
			return fmt.Errorf("server %s belongs to cluster %s, but this node belongs to cluster %s", l.addr, w.GetClusterId(), l.clusterID)
		}
		if compat.Release(w.GetProtocol()) < compat.PreviousRelease {
			return compat.OutdatedPeerError("the server")
		}
		if err := l.fence.Observe(l.addr, compat.NewGeneration(w.GetGeneration(), w.GetGenerationTag())); errors.Is(err, serverconn.ErrNewGeneration) {
			l.addrBook.saveServerAddrs(w.GetServerAddrs())
			return errRestart // gossip must restart with the new generation
		} else if err != nil {
			return err
		}
		l.welcomed = true
		l.outage, l.reconnectJitter = serverconn.OutageTracker{}, serverconn.ReconnectJitter(w.GetNodes())
		l.addrBook.setLeader(l.addr)
		l.addrBook.saveServerAddrs(w.GetServerAddrs())
		go l.conns.KeepWarm(l.stream.Context(), w.GetServerAddrs(), l.addr, w.GetNodes())
		// Send heartbeats more often than required, so that one late heartbeat does not cause a
		// timeout.
		l.heartbeatInterval = max(time.Duration(w.GetHeartbeatMs())*time.Millisecond*2/3, minHeartbeatInterval)
		l.heartbeat.Reset(l.heartbeatInterval)
		l.ackedAt, l.timeoutAllowance = l.lastReceived, serverconn.LeaderTimeoutAllowance(w.GetNodes())
		l.log.Info("server session opened", "leader", w.GetLeaderId(), "addr", l.addr)
		if compat.Release(w.GetProtocol()) < compat.ProtocolVersion {
			l.log.Warn("the servers run an older release than this agent; upgrade the servers first", "leader", w.GetLeaderId())
		}
	case *pb.ServerMessage_Desired:
		if d := l.desiredParts.Add(m.Desired); d != nil {
			return l.handleDesiredState(d)
		}
	case *pb.ServerMessage_Keys:
		l.queueKeyUpdate(m.Keys)
	case *pb.ServerMessage_Shut:
		l.revokeNodes(m.Shut.GetNodes())
	case *pb.ServerMessage_Lease:
		l.supervisor.runner.leases.forwardOrder(m.Lease)
	case *pb.ServerMessage_Departure:
		l.onDeparture(m.Departure)
	case *pb.ServerMessage_LogHandover:
		l.onLogHandover(m.LogHandover)
	case *pb.ServerMessage_Volumes:
		l.supervisor.volumes.SetOrders(m.Volumes)
	case *pb.ServerMessage_GangList:
		return l.supervisor.gangLists.add(m.GangList)
	case *pb.ServerMessage_NetworkProbe:
		l.prober.Start(l.stream.Context(), m.NetworkProbe)
	case *pb.ServerMessage_Route:
		l.content.Fetcher.SetRoute(m.Route)
	case *pb.ServerMessage_Acknowledge:
		if seq := m.Acknowledge.GetSeq(); seq > l.ackedSeq {
			l.ackedSeq, l.ackedAt = seq, l.lastReceived
		}
		tasks, saved := l.outbox.Acknowledge(l.ackedSeq)
		l.content.MarkAcked(saved, m.Acknowledge.GetUnknown()...)
		if len(tasks) > 0 {
			l.supervisor.post(reportsAckedEvent{tasks})
		}
	}
	return nil
}

// handleDesiredState forwards a desired state update to the supervisor. It rejects an update from a
// stale server, because applying it would stop tasks that the server has no record of yet.
func (l *leaderSession) handleDesiredState(d *pb.Desired) error {
	if !l.welcomed || !l.hasFullDesiredState && !d.GetFull() {
		return fmt.Errorf("the server did not start the session with a welcome message and the full desired state")
	}
	if seen := l.supervisor.seenIndex.Load(); d.GetFull() && d.GetIndex() < seen {
		return fmt.Errorf("the server sent the desired state at index %d, but this node has seen index %d: %w", d.GetIndex(), seen, errStaleServer)
	}
	for _, a := range d.GetAssignments() {
		if a.GetCheckpoint() != nil && !a.GetRestoredSaves() { // such a cluster would misread this node's checkpoints
			return compat.OutdatedPeerError("the cluster's state version")
		}
	}
	l.hasFullDesiredState = true
	if d.GetFull() {
		l.markRegistered()
	}
	l.logs.SetRetentionRules(d.GetLogRules())
	l.supervisor.post(desiredStateEvent{d})
	if h := d.GetHoldings(); h != nil {
		if d.GetFull() {
			l.content.ReportUnlisted(h)
		}
		l.content.SetWantedHoldings(h)
	}
	return nil
}
