package agent

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"llmos/agent/nodestatus"
	"llmos/agent/serverconn"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// fakeServer passes each agent session to the test, which then acts as the leader.
type fakeServer struct {
	pb.UnimplementedSessionServiceServer
	reject       func() error // if set, returns the error for every session
	unresponsive bool         // ignores empty reports and accepts only one session
	count        atomic.Int32 // number of sessions
	sessions     chan *fakeSession
	unreachable  chan string // receives the servers that the agent reports as unreachable
}

// fakeSession is the server side of one agent session, which the test controls.
type fakeSession struct {
	hello *pb.Hello
	in    chan *pb.AgentMessage
	out   chan *pb.ServerMessage
	end   chan error
	gone  <-chan struct{}
}

func (s *fakeServer) Connect(stream pb.SessionService_ConnectServer) error {
	if md, _ := metadata.FromIncomingContext(stream.Context()); len(md.Get(compat.UnreachableMetadataKey)) > 0 {
		select {
		case s.unreachable <- md.Get(compat.UnreachableMetadataKey)[0]:
		default:
		}
	}
	if s.reject != nil {
		return s.reject()
	}
	if s.count.Add(1) > 1 && s.unresponsive {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "not again")
	}
	m, err := stream.Recv()
	if err != nil {
		return err
	}
	p := &fakeSession{hello: m.GetHello(), in: make(chan *pb.AgentMessage, 100), out: make(chan *pb.ServerMessage, 10),
		end: make(chan error, 1), gone: stream.Context().Done()}
	s.sessions <- p
	go func() {
		for {
			m, err := stream.Recv()
			if err != nil {
				return
			}
			if r := m.GetReports(); r != nil && len(r.GetReports()) == 0 && !s.unresponsive {
				p.sendAck(r.GetSeq()) // A real server acknowledges an empty report too.
				continue
			}
			select {
			case p.in <- m:
			case <-p.gone:
				return
			}
		}
	}()
	for {
		select {
		case m := <-p.out:
			if err := stream.Send(m); err != nil {
				return err
			}
		case err := <-p.end:
			return err
		case <-p.gone:
			return nil
		}
	}
}

func startFakeServer(t *testing.T) (*fakeServer, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &fakeServer{sessions: make(chan *fakeSession, 10), unreachable: make(chan string, 1)}
	server := grpc.NewServer()
	pb.RegisterSessionServiceServer(server, s)
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(l) })
	t.Cleanup(func() { server.Stop(); wg.Wait() })
	return s, l.Addr().String()
}

func (p *fakeSession) sendWelcome(addrs ...string) {
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{
		Protocol: compat.ProtocolVersion, ClusterId: "c-1", LeaderId: "s-1", HeartbeatMs: 30, ServerAddrs: addrs}}}
}

func (p *fakeSession) sendDesiredState(index uint64, full bool, assignments ...*pb.Assignment) {
	for _, a := range assignments {
		if a.Checkpoint != nil && !a.RestoredSaves { // an earlier message may still be reading the assignment
			a.RestoredSaves = true
		}
	}
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: &pb.Desired{Index: index, Full: full, Assignments: assignments}}}
}

func (p *fakeSession) sendAck(seq uint64) {
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Acknowledge{Acknowledge: &pb.Acknowledge{Seq: seq}}}
}

// waitForMessage waits for a message that satisfies ok.
func (p *fakeSession) waitForMessage(t *testing.T, what string, ok func(*pb.AgentMessage) bool) *pb.AgentMessage {
	t.Helper()
	return wait.Receive(t, what, p.in, ok)
}

func (p *fakeSession) waitForReport(t *testing.T, id string, state pb.TaskState) *pb.Reports {
	t.Helper()
	return p.waitForMessage(t, "a report of task "+id+" in state "+state.String(), func(m *pb.AgentMessage) bool {
		for _, r := range m.GetReports().GetReports() {
			if r.GetTaskId() == id && r.GetState() == state {
				return true
			}
		}
		return false
	}).GetReports()
}

// startSessionManager connects the agent to the servers in addrBook.
func startSessionManager(t *testing.T, r *testAgent, addrBook *serverAddrBook, timeout ...time.Duration) *sessionManager {
	t.Helper()
	addrBook.log = discardLogger
	if addrBook.save == nil {
		addrBook.save = func([]string) error { return nil }
	}
	s := &sessionManager{clusterID: "c-1", fence: &serverconn.GenerationFence{}, minServerTimeout: append(timeout, defaultServerTimeout)[0], addrBook: addrBook, supervisor: r.supervisor, content: r.content, outbox: r.outbox, log: discardLogger,
		node: nodestatus.NewNodeRecord(&pb.Node{Id: r.site.NodeID, Name: "n1"}),
		conns: &serverconn.ConnPool{ClientCerts: func() []byte { return nil }, Dial: func(addr string) (*grpc.ClientConn, error) {
			return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
		}}}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); s.run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return s
}

func waitForSession(t *testing.T, s *fakeServer) *fakeSession {
	t.Helper()
	return wait.Receive(t, "the agent to open a session", s.sessions, nil)
}

func TestAgentResendsReportsUntilAcknowledged(t *testing.T) {
	server, addr := startFakeServer(t)
	r := newTestAgent(t, t.TempDir())
	s := startSessionManager(t, r, &serverAddrBook{joinAddrs: []string{addr}})
	p := waitForSession(t, server)
	if p.hello.GetClusterId() != "c-1" || p.hello.GetNode().GetId() != r.site.NodeID || len(p.hello.GetTasks()) != 0 {
		t.Fatalf("the agent sent the hello %v, want cluster c-1, node %s and no tasks", p.hello, r.site.NodeID)
	}
	p.sendWelcome()
	p.sendDesiredState(101, true)
	p.waitForMessage(t, "heartbeat", func(m *pb.AgentMessage) bool { return m.GetHeartbeat() != nil })
	p.sendDesiredState(102, false, shellTask(firstTaskID, "echo '@llmos step=3 steps=9 loss=0.5'; read x < /dev/null; exit 5"))
	// The task's last progress must arrive before its exit report.
	p.waitForMessage(t, "progress", func(m *pb.AgentMessage) bool {
		for _, x := range m.GetTelemetry().GetProgress() {
			if x.GetTaskId() == firstTaskID && x.GetStep() == 3 && x.GetSteps() == 9 && x.GetValues()["loss"] == 0.5 {
				return true
			}
		}
		return false
	})
	p.waitForReport(t, firstTaskID, stateFailed) // The server does not acknowledge this report.
	// The supervisor sends the report before it publishes the snapshot for the next hello.
	wait.For(t, "the snapshot to contain the failure", func() bool {
		reports := r.supervisor.taskReports()
		return len(reports) == 1 && reports[0].GetState() == stateFailed
	})
	p.end <- fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "going down")
	p = waitForSession(t, server)
	if len(p.hello.GetTasks()) != 1 || p.hello.GetTasks()[0].GetState() != stateFailed || p.hello.GetSeenIndex() != 102 {
		t.Fatalf("the second hello = %v, want 1 failed task and seen index 102", p.hello)
	}
	p.sendWelcome()
	p.sendDesiredState(103, true, shellTask(firstTaskID, ""))
	again := p.waitForReport(t, firstTaskID, stateFailed)
	p.sendAck(again.GetSeq())
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: &pb.Desired{Index: 104, Forget: []string{firstTaskID}}}}
	wait.For(t, "the task to be forgotten", func() bool { return len(r.supervisor.taskReports()) == 0 })
	s.node.Update(func(n *pb.Node) { n.CpuMilli = 7000 })
	p.waitForMessage(t, "inventory", func(m *pb.AgentMessage) bool { return m.GetInventory().GetCpuMilli() == 7000 })
}

func TestAgentFollowsLeaderRedirect(t *testing.T) {
	leader, leaderAddr := startFakeServer(t)
	follower, followerAddr := startFakeServer(t)
	follower.reject = func() error {
		f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "ask the leader")
		f.Fault.LeaderAddr = leaderAddr
		return f
	}
	var saved []string
	var mu sync.Mutex
	r := newTestAgent(t, t.TempDir())
	startSessionManager(t, r, &serverAddrBook{joinAddrs: []string{followerAddr}, save: func(addrs []string) error {
		mu.Lock()
		defer mu.Unlock()
		saved = addrs
		return nil
	}})
	p := waitForSession(t, leader)
	p.sendWelcome(leaderAddr, followerAddr)
	p.waitForMessage(t, "heartbeat", func(m *pb.AgentMessage) bool { return m.GetHeartbeat() != nil })
	mu.Lock()
	defer mu.Unlock()
	if len(saved) != 2 {
		t.Fatalf("the agent saved the server addresses %v, want the leader and the follower", saved)
	}
}

// TestAgentReportsDeadLeaderToFollower checks that the agent tells a follower which servers are
// unreachable. The follower can then wait for a new leader instead of redirecting to the dead one.
func TestAgentReportsDeadLeaderToFollower(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dead := l.Addr().String()
	l.Close()
	follower, addr := startFakeServer(t)
	follower.reject = func() error {
		f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "ask the leader")
		f.Fault.LeaderAddr = dead
		return f
	}
	startSessionManager(t, newTestAgent(t, t.TempDir()), &serverAddrBook{joinAddrs: []string{addr}, leader: dead})
	if got := wait.Receive(t, "the agent to report an unreachable server", follower.unreachable, nil); got != dead {
		t.Errorf("the agent reported %s as unreachable, want the dead leader %s", got, dead)
	}
}

// A deposed leader with a stale state must not be able to stop tasks that were assigned later.
func TestStaleLeaderCannotStopNewerTasks(t *testing.T) {
	server, addr := startFakeServer(t)
	r := newTestAgent(t, t.TempDir())
	startSessionManager(t, r, &serverAddrBook{joinAddrs: []string{addr}})
	p := waitForSession(t, server)
	p.sendWelcome()
	p.sendDesiredState(500, true, shellTask(firstTaskID, "sleep 60"))
	p.waitForReport(t, firstTaskID, stateRunning)
	p.end <- nil
	p = waitForSession(t, server)
	p.sendWelcome()
	p.sendDesiredState(400, true) // The server sends an older desired state that lacks the task.
	p = waitForSession(t, server)
	if len(p.hello.GetTasks()) != 1 || p.hello.GetTasks()[0].GetState() != stateRunning {
		t.Fatalf("hello after the stale desired state = %v, want 1 running task", p.hello)
	}
	p.sendWelcome()
	p.sendDesiredState(501, true, shellTask(firstTaskID, "sleep 60"))
	p.waitForReport(t, firstTaskID, stateRunning)
	p.sendDesiredState(502, true)
	p.waitForReport(t, firstTaskID, stateStopped)
}

func TestAgentRejectsServerOfOtherCluster(t *testing.T) {
	server, addr := startFakeServer(t)
	r := newTestAgent(t, t.TempDir())
	startSessionManager(t, r, &serverAddrBook{joinAddrs: []string{addr}})
	p := waitForSession(t, server)
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{
		Protocol: compat.ProtocolVersion, ClusterId: "c-other", HeartbeatMs: 1000}}}
	p.sendDesiredState(1, true, shellTask(firstTaskID, "echo ran"))
	waitForSession(t, server)
	if known, _ := r.journal.Assignments(); len(known) != 0 {
		t.Fatalf("the journal has the assignments %v from another cluster, want none", known)
	}
}

func TestAgentRejectsOutdatedCluster(t *testing.T) {
	for name, protocol := range map[string]uint32{"servers of 0.9.0": 2, "servers of 0.10.0 at state version 9": 3} {
		t.Run(name, func(t *testing.T) {
			server, addr := startFakeServer(t)
			r := newTestAgent(t, t.TempDir())
			startSessionManager(t, r, &serverAddrBook{joinAddrs: []string{addr}})
			p := waitForSession(t, server)
			task := shellTask(firstTaskID, "echo ran")
			if protocol == 3 {
				task.Checkpoint = &pb.CheckpointSpec{}
			}
			welcome := &pb.Welcome{Protocol: protocol, ClusterId: "c-1", HeartbeatMs: 60_000}
			desired := &pb.Desired{Index: 1, Full: true, Assignments: []*pb.Assignment{task}}
			p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: welcome}}
			p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: desired}}
			waitForSession(t, server)
			if known, _ := r.journal.Assignments(); len(known) != 0 {
				t.Errorf("the journal has the assignments %v, want none", known)
			}
		})
	}
}

// If a server hangs but keeps its connections open, the agent must switch to another server.
func TestAgentFailsOverFromUnresponsiveServer(t *testing.T) {
	mute, muteAddr := startFakeServer(t)
	mute.unresponsive = true
	other, otherAddr := startFakeServer(t)
	r := newTestAgent(t, t.TempDir())
	addrBook := &serverAddrBook{joinAddrs: []string{muteAddr, otherAddr}, leader: muteAddr}
	startSessionManager(t, r, addrBook, 300*time.Millisecond)
	p := waitForSession(t, mute)
	p.sendWelcome()
	p.sendDesiredState(101, true)
	p = waitForSession(t, other)
	p.sendWelcome()
	p.waitForMessage(t, "heartbeat", func(m *pb.AgentMessage) bool { return m.GetHeartbeat() != nil })
}
