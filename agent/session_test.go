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
)

// scripted is a fake server that hands each agent session to the test, which then acts as the
// leader.
type scripted struct {
	pb.UnimplementedSessionServiceServer
	refuse func() error // if set, returns the error for every session
	mute   bool         // ignores empty reports and accepts only one session
	count  atomic.Int32 // number of sessions
	opened chan *played
	bereft chan string // receives the servers that the agent reports as unreachable
}

// played is the server side of one agent session, which the test controls.
type played struct {
	hello *pb.Hello
	in    chan *pb.AgentMessage
	out   chan *pb.ServerMessage
	end   chan error
	gone  <-chan struct{}
}

func (s *scripted) Connect(stream pb.SessionService_ConnectServer) error {
	if md, _ := metadata.FromIncomingContext(stream.Context()); len(md.Get(compat.UnreachableMetadataKey)) > 0 {
		select {
		case s.bereft <- md.Get(compat.UnreachableMetadataKey)[0]:
		default:
		}
	}
	if s.refuse != nil {
		return s.refuse()
	}
	if s.count.Add(1) > 1 && s.mute {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "not again")
	}
	m, err := stream.Recv()
	if err != nil {
		return err
	}
	p := &played{hello: m.GetHello(), in: make(chan *pb.AgentMessage, 100), out: make(chan *pb.ServerMessage, 10),
		end: make(chan error, 1), gone: stream.Context().Done()}
	s.opened <- p
	go func() {
		for {
			m, err := stream.Recv()
			if err != nil {
				return
			}
			if r := m.GetReports(); r != nil && len(r.GetReports()) == 0 && !s.mute {
				p.acknowledge(r.GetSeq()) // A real server acknowledges an empty report too.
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

func serveScripted(t *testing.T) (*scripted, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &scripted{opened: make(chan *played, 10), bereft: make(chan string, 1)}
	server := grpc.NewServer()
	pb.RegisterSessionServiceServer(server, s)
	var wait sync.WaitGroup
	wait.Go(func() { _ = server.Serve(l) })
	t.Cleanup(func() { server.Stop(); wait.Wait() })
	return s, l.Addr().String()
}

func (p *played) welcome(addrs ...string) {
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{ClusterId: "c-1", LeaderId: "s-1", HeartbeatMs: 30, ServerAddrs: addrs}}}
}

func (p *played) desire(index uint64, full bool, assignments ...*pb.Assignment) {
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: &pb.Desired{Index: index, Full: full, Assignments: assignments}}}
}

func (p *played) acknowledge(seq uint64) {
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Acknowledge{Acknowledge: &pb.Acknowledge{Seq: seq}}}
}

// receive waits for a message that satisfies ok.
func (p *played) receive(t *testing.T, what string, ok func(*pb.AgentMessage) bool) *pb.AgentMessage {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	for {
		select {
		case m := <-p.in:
			if ok(m) {
				return m
			}
		case <-ctx.Done():
			t.Fatalf("%s: never came", what)
		}
	}
}

func (p *played) report(t *testing.T, id string, state pb.TaskState) *pb.Reports {
	t.Helper()
	return p.receive(t, "report "+state.String(), func(m *pb.AgentMessage) bool {
		for _, r := range m.GetReports().GetReports() {
			if r.GetTaskId() == id && r.GetState() == state {
				return true
			}
		}
		return false
	}).GetReports()
}

// connected starts a session manager that connects the rig to the servers in addrBook.
func connected(t *testing.T, r *rig, addrBook *serverAddrBook, silence ...time.Duration) *sessionManager {
	t.Helper()
	addrBook.log = quiet
	if addrBook.save == nil {
		addrBook.save = func([]string) error { return nil }
	}
	s := &sessionManager{clusterID: "c-1", fence: &serverconn.GenerationFence{}, minServerTimeout: append(silence, defaultServerTimeout)[0], addrBook: addrBook, supervisor: r.supervisor, content: r.vault, outbox: r.outbox, log: quiet,
		node: nodestatus.NewNodeRecord(&pb.Node{Id: "n-agenttest", Name: "n1"}),
		conns: &serverconn.ConnPool{ClientCerts: func() []byte { return nil }, Dial: func(addr string) (*grpc.ClientConn, error) {
			return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
		}}}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); s.run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return s
}

func opened(t *testing.T, s *scripted) *played {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	select {
	case p := <-s.opened:
		return p
	case <-ctx.Done():
		t.Fatal("no session was opened")
		return nil
	}
}

func TestAgentResendsReportsUntilAcknowledged(t *testing.T) {
	server, addr := serveScripted(t)
	r := newRig(t, t.TempDir())
	s := connected(t, r, &serverAddrBook{joinAddrs: []string{addr}})
	p := opened(t, server)
	if p.hello.GetClusterId() != "c-1" || p.hello.GetNode().GetId() != "n-agenttest" || len(p.hello.GetTasks()) != 0 {
		t.Fatalf("hello %v", p.hello)
	}
	p.welcome()
	p.desire(101, true)
	p.receive(t, "heartbeat", func(m *pb.AgentMessage) bool { return m.GetHeartbeat() != nil })
	p.desire(102, false, shellTask(first, "echo '@llmos step=3 steps=9 loss=0.5'; read x < /dev/null; exit 5"))
	// The task's last progress must arrive before its exit report.
	p.receive(t, "progress", func(m *pb.AgentMessage) bool {
		for _, x := range m.GetTelemetry().GetProgress() {
			if x.GetTaskId() == first && x.GetStep() == 3 && x.GetSteps() == 9 && x.GetValues()["loss"] == 0.5 {
				return true
			}
		}
		return false
	})
	p.report(t, first, failed) // The server does not acknowledge this report.
	// The supervisor sends the report before it publishes the snapshot for the next hello.
	eventually(t, "the snapshot contains the failure", func() bool {
		reports := r.supervisor.taskReports()
		return len(reports) == 1 && reports[0].GetState() == failed
	})
	p.end <- fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "going down")
	p = opened(t, server)
	if len(p.hello.GetTasks()) != 1 || p.hello.GetTasks()[0].GetState() != failed || p.hello.GetSeenIndex() != 102 {
		t.Fatalf("second hello %v", p.hello)
	}
	p.welcome()
	p.desire(103, true, shellTask(first, ""))
	again := p.report(t, first, failed)
	p.acknowledge(again.GetSeq())
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: &pb.Desired{Index: 104, Forget: []string{first}}}}
	eventually(t, "forgotten", func() bool { return len(r.supervisor.taskReports()) == 0 })
	s.node.Update(func(n *pb.Node) { n.CpuMilli = 7000 })
	p.receive(t, "inventory", func(m *pb.AgentMessage) bool { return m.GetInventory().GetCpuMilli() == 7000 })
}

func TestAgentFollowsLeaderRedirect(t *testing.T) {
	leader, leaderAddr := serveScripted(t)
	follower, followerAddr := serveScripted(t)
	follower.refuse = func() error {
		f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "ask the leader")
		f.Fault.LeaderAddr = leaderAddr
		return f
	}
	var saved []string
	var mu sync.Mutex
	r := newRig(t, t.TempDir())
	connected(t, r, &serverAddrBook{joinAddrs: []string{followerAddr}, save: func(addrs []string) error {
		mu.Lock()
		defer mu.Unlock()
		saved = addrs
		return nil
	}})
	p := opened(t, leader)
	p.welcome(leaderAddr, followerAddr)
	p.receive(t, "heartbeat", func(m *pb.AgentMessage) bool { return m.GetHeartbeat() != nil })
	mu.Lock()
	defer mu.Unlock()
	if len(saved) != 2 {
		t.Fatalf("saved %v", saved)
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
	follower, addr := serveScripted(t)
	follower.refuse = func() error {
		f := fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "ask the leader")
		f.Fault.LeaderAddr = dead
		return f
	}
	connected(t, newRig(t, t.TempDir()), &serverAddrBook{joinAddrs: []string{addr}, leader: dead})
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	select {
	case told := <-follower.bereft:
		if told != dead {
			t.Errorf("the follower was told of %s, and %s is dead", told, dead)
		}
	case <-ctx.Done():
		t.Error("the follower was told of no dead leader")
	}
}

// A deposed leader with a stale state must not be able to stop tasks that were assigned later.
func TestStaleLeaderCannotStopNewerTasks(t *testing.T) {
	server, addr := serveScripted(t)
	r := newRig(t, t.TempDir())
	connected(t, r, &serverAddrBook{joinAddrs: []string{addr}})
	p := opened(t, server)
	p.welcome()
	p.desire(500, true, shellTask(first, "sleep 60"))
	p.report(t, first, running)
	p.end <- nil
	p = opened(t, server)
	p.welcome()
	p.desire(400, true) // The server sends an older desired state that lacks the task.
	p = opened(t, server)
	if len(p.hello.GetTasks()) != 1 || p.hello.GetTasks()[0].GetState() != running {
		t.Fatalf("hello %v", p.hello)
	}
	p.welcome()
	p.desire(501, true, shellTask(first, "sleep 60"))
	p.report(t, first, running)
	p.desire(502, true)
	p.report(t, first, stopped)
}

func TestAgentRejectsServerOfOtherCluster(t *testing.T) {
	server, addr := serveScripted(t)
	r := newRig(t, t.TempDir())
	connected(t, r, &serverAddrBook{joinAddrs: []string{addr}})
	p := opened(t, server)
	p.out <- &pb.ServerMessage{Message: &pb.ServerMessage_Welcome{Welcome: &pb.Welcome{ClusterId: "c-other", HeartbeatMs: 1000}}}
	p.desire(1, true, shellTask(first, "echo ran"))
	opened(t, server)
	if known, _ := r.journal.Assignments(); len(known) != 0 {
		t.Fatal("an assignment of another cluster was taken")
	}
}

// If a server hangs but keeps its connections open, the agent must switch to another server.
func TestAgentFailsOverFromUnresponsiveServer(t *testing.T) {
	mute, muteAddr := serveScripted(t)
	mute.mute = true
	other, otherAddr := serveScripted(t)
	r := newRig(t, t.TempDir())
	addrBook := &serverAddrBook{joinAddrs: []string{muteAddr, otherAddr}, leader: muteAddr}
	connected(t, r, addrBook, 300*time.Millisecond)
	p := opened(t, mute)
	p.welcome()
	p.desire(101, true)
	p = opened(t, other)
	p.welcome()
	p.receive(t, "heartbeat", func(m *pb.AgentMessage) bool { return m.GetHeartbeat() != nil })
}
