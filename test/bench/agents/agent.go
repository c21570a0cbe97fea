package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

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

// simAgent is a simulated agent. It maintains a session with the leader like a real agent, and
// reports every assigned task as running without starting a process.
type simAgent struct {
	group  *agentGroup
	creds  *transport.Credentials
	conns  *serverconn.ConnPool
	node   *pb.Node
	sample *pb.NodeSample
	leader string
	jitter time.Duration

	tasks        map[string]*pb.TaskReport // running tasks by ID
	syncedLeader atomic.Pointer[string]    // address of the leader that sent the full desired set, or nil
	nodes        atomic.Uint32             // cluster size from the latest Welcome
	numTasks     atomic.Int64              // number of running tasks
}

// loopbackNetwork dials from a loopback address that is unique to one agent, like a real host.
type loopbackNetwork struct{ net.Dialer }

// WrapPacketConn returns udp unchanged.
func (*loopbackNetwork) WrapPacketConn(udp net.PacketConn) net.PacketConn { return udp }

func newSimAgent(c *agentGroup, number int) (*simAgent, error) {
	id := fmt.Sprintf("n-%012x", number+1)
	creds, err := c.issuer.credentials(id)
	if err != nil {
		return nil, err
	}
	ip := net.IPv4(127, 1+byte(number>>16), byte(number>>8), byte(number))
	creds.SetNetwork(&loopbackNetwork{net.Dialer{LocalAddr: &net.TCPAddr{IP: ip}}})
	node := &pb.Node{Id: id, Name: fmt.Sprintf("gpu-%05d", number), Addr: ip.String() + ":1", BootId: "boot", CpuMilli: 128_000, MemoryBytes: 2 << 40,
		PortMin: 20000, PortMax: 29999, NumaNodes: 1, Os: "Debian GNU/Linux 13 (trixie)", CpuModel: "Intel Xeon Platinum 8480C", Labels: map[string]string{"rack": fmt.Sprint(number / 8)}}
	sample := &pb.NodeSample{MemoryAvailableBytes: 1 << 40, DiskFreeBytes: 1 << 42}
	for i := range gpusPerNode {
		gpu := fmt.Sprintf("GPU-%08x-5d1c-4a52-9f0b-%012x", number, i)
		node.Devices = append(node.Devices, &pb.Device{Id: gpu, Kind: "gpu", Vendor: "nvidia", Model: "H100-80GB", MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(i), NumaNode: -1})
		sample.Devices = append(sample.Devices, &pb.DeviceSample{DeviceId: gpu, Percent: int32(90 + i), MemoryUsedBytes: 70 << 30, Celsius: 64, Milliwatt: 612_000})
	}
	conns := &serverconn.ConnPool{ClientCerts: creds.Certificate, Dial: func(addr string) (*grpc.ClientConn, error) {
		return transport.NewGRPCClient(addr, creds, pb.MemberRole_MEMBER_ROLE_SERVER, grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes))
	}}
	return &simAgent{group: c, creds: creds, conns: conns, node: node, sample: sample, tasks: map[string]*pb.TaskReport{}}, nil
}

// run maintains a session until ctx is done.
func (a *simAgent) run(ctx context.Context) {
	pause := minReconnectDelay
	for ctx.Err() == nil {
		if a.tryServers(ctx) {
			pause = minReconnectDelay
		}
		_ = ctxtime.Sleep(ctx, pause/2+rand.N(max(pause, a.jitter)))
		pause = min(2*pause, maxReconnectDelay)
	}
}

func (a *simAgent) tryServers(ctx context.Context) (lasted bool) {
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

func (a *simAgent) candidates() (addrs []string) {
	if a.leader != "" {
		addrs = []string{a.leader}
	}
	for _, i := range rand.Perm(len(a.group.Servers)) {
		if addr := a.group.Servers[i]; addr != a.leader {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// connect opens a session with one server and serves the session until it ends.
func (a *simAgent) connect(ctx context.Context, addr string) (welcomed bool, err error) {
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
	s := &session{simAgent: a, stream: stream, addr: addr}
	hello := &pb.Hello{Node: a.node, ClusterId: a.creds.Identity().ClusterID, Protocol: compat.ProtocolVersion, Host: a.node.Name, Folder: a.node.Id}
	for _, t := range a.tasks {
		hello.Tasks = append(hello.Tasks, t)
	}
	_ = s.send(&pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: hello}}) // Recv returns the cause of a failure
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
	*simAgent
	addr              string
	heartbeatInterval time.Duration
	timeoutAllowance  time.Duration
	lastMessage       atomic.Int64 // time of the last server message, in Unix nanoseconds
	seq               uint64
	mu                sync.Mutex // serializes sends on stream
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
	var reports []*pb.TaskReport
	for _, a := range m.GetDesired().GetAssignments() {
		t := a.Task
		if s.tasks[t.Id] != nil || t.Desired != pb.TaskDesired_TASK_DESIRED_RUN {
			continue
		}
		s.tasks[t.Id] = &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_RUNNING, StartedMs: time.Now().UnixMilli()}
		reports = append(reports, s.tasks[t.Id])
	}
	s.numTasks.Store(int64(len(s.tasks)))
	if m.GetDesired().GetFull() {
		s.syncedLeader.Store(&s.addr)
	}
	if len(reports) > 0 {
		s.seq++
		_ = s.send(&pb.AgentMessage{Message: &pb.AgentMessage_Reports{Reports: &pb.Reports{Seq: s.seq, Reports: reports}}}) // Recv returns the cause of a failure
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
