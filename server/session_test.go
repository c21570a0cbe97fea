package server

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/agentsessions"
	"llmos/server/controller"
	"llmos/transport"
)

// TestReplacedAgentSessionDeliversNoEvents replaces a session that still has an event to deliver.
func TestReplacedAgentSessionDeliversNoEvents(t *testing.T) {
	s := alone(t)
	old, err := s.leaderTerm.Load().hub.OpenSession(context.Background(), &pb.Node{Id: "n-1"}, agentsessions.AgentLocation{}, agentsessions.LastKnownNode{})
	if err != nil {
		t.Fatal(err)
	}
	stream := connect(t, s, agentOf(t, s, "n-1"))
	if err := stream.Send(hello(s.ClusterID(), "n-1")); err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil { // Receive the newer session's welcome message.
		t.Fatal(err)
	}
	late := controller.InventoryChanged{NodeID: "n-1", Node: &pb.Node{Id: "n-1"}}
	if old.DeliverEvent(func() bool { return s.leaderTerm.Load().enqueueEvent(context.Background(), late) }) {
		t.Error("a replaced session handed on an inventory")
	}
}

// agentOf issues credentials for an agent, as a join does.
func agentOf(t *testing.T, s *Server, id string) *transport.Credentials {
	t.Helper()
	creds, err := s.dir.keys.NewMemberCredentials(transport.Identity{ClusterID: s.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id},
		nil, transport.NodeCertificateLifetime, s.Now())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

func connect(t *testing.T, s *Server, creds *transport.Credentials) grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage] {
	t.Helper()
	conn, err := transport.NewGRPCClient(s.Addr(), creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	stream, err := pb.NewSessionServiceClient(conn).Connect(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return stream
}

func hello(cluster, node string) *pb.AgentMessage {
	return &pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: &pb.Hello{ClusterId: cluster, Node: &pb.Node{
		Id: node, Name: node, Addr: "127.0.0.1:1", CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20010}}}}
}

func TestAgentSessionOpensAndClosesAsProtocolRequires(t *testing.T) {
	s := alone(t)
	refused := func(name string, m *pb.AgentMessage, creds *transport.Credentials, kind pb.ErrorKind) {
		t.Helper()
		stream := connect(t, s, creds)
		_ = stream.Send(m)
		if _, err := stream.Recv(); fault.Kind(err) != kind {
			t.Errorf("%s: %v, want %v", name, err, kind)
		}
	}
	own := agentOf(t, s, "n-1")
	refused("another node", hello(s.ClusterID(), "n-2"), own, pb.ErrorKind_ERROR_KIND_DENIED)
	refused("another cluster", hello("c-other", "n-1"), own, pb.ErrorKind_ERROR_KIND_DENIED)
	refused("no hello", &pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{}}}, own, pb.ErrorKind_ERROR_KIND_INVALID)
	refused("a server as an agent", hello(s.ClusterID(), s.ServerID()), s.dir.creds, pb.ErrorKind_ERROR_KIND_DENIED)

	stream := connect(t, s, own)
	if err := stream.Send(hello(s.ClusterID(), "n-1")); err != nil {
		t.Fatal(err)
	}
	m, err := stream.Recv()
	if err != nil || m.GetWelcome() == nil {
		t.Fatalf("the answer to a hello is %v, %v", m, err)
	}
	w := m.GetWelcome()
	if w.LeaderId != s.ServerID() || w.HeartbeatMs != FastTiming().AgentHeartbeatInterval.Milliseconds() || len(w.ServerAddrs) != 1 || w.ServerAddrs[0] != s.Addr() {
		t.Errorf("welcome %v", w)
	}
	if m, err = stream.Recv(); err != nil || !m.GetDesired().GetFull() {
		t.Fatalf("after the welcome comes %v, %v, want the whole desired set", m, err)
	}
	if node := s.fsm.State().Node("n-1"); node == nil || node.State != pb.NodeState_NODE_STATE_READY {
		t.Errorf("the node is %v", node)
	}
	// A newer session of the same node closes the first session.
	newer := connect(t, s, own)
	if err := newer.Send(hello(s.ClusterID(), "n-1")); err != nil {
		t.Fatal(err)
	}
	if m, err = newer.Recv(); err != nil || m.GetWelcome() == nil {
		t.Fatalf("the newer session got %v, %v", m, err)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || !strings.Contains(err.Error(), "newer session") {
		t.Errorf("the older session ended with %v", err)
	}
	// Losing leadership closes every session.
	s.leaderCh <- false
	for err = nil; err == nil; {
		_, err = newer.Recv()
	}
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_LEADER {
		t.Errorf("the session of a lost leadership ended with %v", err)
	}
}

func TestProgressOfUnknownTaskIsDiscarded(t *testing.T) {
	s := alone(t)
	state := s.fsm.State()
	s.progress.Record(state, "n-1", []*pb.Progress{{TaskId: "nobody's"}})
	if n := s.progress.Len(); n != 0 {
		t.Errorf("%d tasks that do not exist are remembered", n)
	}
}
