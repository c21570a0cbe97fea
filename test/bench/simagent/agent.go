package simagent

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/agent/serverconn"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

// These values match package agent.
const (
	minReconnectDelay = 50 * time.Millisecond
	maxReconnectDelay = 2 * time.Second
	welcomeTimeout    = 5 * time.Second
	sampleInterval    = 15 * time.Second
	probeAfter        = 3 * time.Second // leader silence after which the next heartbeat requests a response
	windowBytes       = 1 << 20
)

// agent maintains the session of a Host with the leader, like a real agent.
type agent struct {
	group  *Group
	creds  *transport.Credentials
	conns  *serverconn.ConnPool
	sample *pb.NodeSample
	leader string
	jitter time.Duration

	syncedLeader atomic.Pointer[string] // address of the leader that sent the full desired set, or nil
	nodes        atomic.Uint32          // cluster size from the latest Welcome
	counts       atomic.Pointer[Counts] // the host's latest counts

	hostMu  sync.Mutex
	host    *Host
	session *session // the latest session, or nil
}

// loopbackNetwork dials from a loopback address that is unique to one agent, like a real host.
type loopbackNetwork struct{ net.Dialer }

// WrapPacketConn returns udp unchanged.
func (*loopbackNetwork) WrapPacketConn(udp net.PacketConn) net.PacketConn { return udp }

func newAgent(g *Group, number int) (*agent, error) {
	host := NewHost(number, hostsPerRack)
	creds, err := g.issueCredentials(host.Node.Id)
	if err != nil {
		return nil, err
	}
	creds.SetNetwork(&loopbackNetwork{net.Dialer{LocalAddr: &net.TCPAddr{IP: hostIP(number)}}})
	conns := &serverconn.ConnPool{ClientCerts: creds.Certificate, Dial: func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER, grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes))
	}}
	a := &agent{group: g, creds: creds, conns: conns, host: host, sample: host.sample()}
	a.counts.Store(&Counts{})
	return a, nil
}

// update changes the host, and sends the resulting reports.
func (a *agent) update(change func(*Host)) {
	a.hostMu.Lock()
	defer a.hostMu.Unlock()
	change(a.host)
	if a.session != nil {
		for _, r := range a.host.TakeReports() {
			_ = a.session.send(&pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: r}}) // the next session sends r again
		}
		for _, r := range a.host.TakeListRequests() {
			_ = a.session.send(&pb.AgentMessage{Message: &pb.AgentMessage_GangListRequest{GangListRequest: r}}) // no task waits for the answer
		}
	}
	a.counts.Store(new(a.host.Counts()))
}

// run maintains a session until ctx is done.
func (a *agent) run(ctx context.Context) {
	pause := minReconnectDelay
	for ctx.Err() == nil {
		if a.tryServers(ctx) {
			pause = minReconnectDelay
		}
		_ = ctxtime.Sleep(ctx, pause/2+rand.N(max(pause, a.jitter)))
		pause = min(2*pause, maxReconnectDelay)
	}
}

func (a *agent) tryServers(ctx context.Context) (lasted bool) {
	asked := serverconn.NewLeaderSearch(a.conns.SortConnectedFirst(a.candidates()))
	for addr, bereft, ok := asked.Next(); ok && ctx.Err() == nil; addr, bereft, ok = asked.Next() {
		asking := ctx
		if len(bereft) > 0 {
			asking = metadata.AppendToOutgoingContext(ctx, compat.UnreachableMetadataKey, strings.Join(bereft, ","))
		}
		began := time.Now()
		welcomed, err := a.connect(asking, addr)
		a.syncedLeader.Store(nil)
		if welcomed {
			if next := serverconn.LeaderAddrFromError(err); next != "" && next != addr {
				a.leader = next
			}
			return time.Since(began) >= maxReconnectDelay
		}
		if next := asked.RecordFailure(addr, err); next != "" {
			a.leader = next
		}
	}
	a.leader = ""
	return false
}

func (a *agent) candidates() (addrs []string) {
	if a.leader != "" {
		addrs = []string{a.leader}
	}
	for _, i := range rand.Perm(len(a.group.config.Servers)) {
		if addr := a.group.config.Servers[i]; addr != a.leader {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// connect opens a session with one server and serves the session until it ends.
func (a *agent) connect(ctx context.Context, addr string) (welcomed bool, err error) {
	a.group.connecting <- struct{}{}
	come := sync.OnceFunc(func() { <-a.group.connecting })
	defer come()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := a.conns.Acquire(addr)
	if err != nil {
		return false, err
	}
	defer func() { a.conns.Release(conn, err) }()
	patience := time.AfterFunc(welcomeTimeout, func() { a.conns.ReportTimeout(conn); cancel() })
	defer patience.Stop()
	a.group.attempts.Add(1)
	stream, err := pb.NewSessionServiceClient(conn).Connect(ctx)
	if err != nil {
		return false, err
	}
	s := &session{agent: a, stream: stream, addr: addr}
	a.update(func(h *Host) {
		a.session = s
		hello := h.Hello(a.creds.Identity().ClusterID)
		_ = s.send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}}) // Recv returns the cause of a failure
	})
	for {
		m, err := stream.Recv()
		if err != nil {
			return s.heartbeatInterval > 0, err
		}
		if w := m.GetWelcome(); w != nil {
			patience.Stop()
			come()
			a.leader, a.jitter, s.heartbeatInterval = addr, serverconn.ReconnectJitter(w.Nodes), time.Duration(w.HeartbeatMs)*time.Millisecond*2/3
			s.timeoutAllowance = serverconn.LeaderTimeoutAllowance(w.Nodes)
			a.nodes.Store(w.Nodes)
			go s.sendHeartbeats(ctx)
			go a.conns.KeepWarm(ctx, w.ServerAddrs, addr, w.Nodes)
		}
		s.handle(m)
	}
}

// session is an open stream to a server.
type session struct {
	*agent
	addr              string
	heartbeatInterval time.Duration
	timeoutAllowance  time.Duration
	lastMessage       atomic.Int64 // time of the last server message, in Unix nanoseconds
	mu                sync.Mutex   // serializes sends on stream
	stream            grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage]
}

func (s *session) send(m *pb.AgentMessage) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stream.Send(m)
}

// handle processes one message from the leader.
func (s *session) handle(m *pb.ServerMessage) {
	s.lastMessage.Store(time.Now().UnixNano())
	s.update(func(h *Host) {
		answersProbe := m.GetAcknowledge() != nil && len(h.unacked) == 0
		if !answersProbe {
			s.group.receivedBytes.Add(int64(proto.Size(m)))
		}
		h.Handle(m, time.Now())
	})
	if m.GetDesired().GetFull() {
		s.syncedLeader.Store(&s.addr)
	}
}

// sendHeartbeats sends the heartbeats and telemetry of an idle agent.
func (s *session) sendHeartbeats(ctx context.Context) {
	beat, look := time.NewTicker(s.heartbeatInterval), time.NewTicker(sampleInterval)
	defer beat.Stop()
	defer look.Stop()
	for {
		var m *pb.AgentMessage
		select {
		case now := <-beat.C:
			m = &pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{TimeMs: now.UnixMilli()}}}
			if now.UnixNano()-s.lastMessage.Load() > int64(probeAfter+s.timeoutAllowance-s.heartbeatInterval) {
				m = &pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: &pb.Reports{}}}
			}
		case <-look.C:
			m = &pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: &pb.Telemetry{Node: s.sample}}}
		case <-ctx.Done():
			return
		}
		if err := s.send(m); err != nil && !errors.Is(err, context.Canceled) {
			return
		}
	}
}
