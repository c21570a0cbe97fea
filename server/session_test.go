package server

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/agentsessions"
	"llmos/server/controller"
	"llmos/transport"
)

// TestReplacedAgentSessionDeliversNoEvents replaces a session that still has an event to deliver.
func TestReplacedAgentSessionDeliversNoEvents(t *testing.T) {
	s := startSingleServer(t)
	old, err := s.leaderTerm.Load().hub.OpenSession(context.Background(), &pb.Node{Id: "n-1"}, agentsessions.AgentLocation{}, agentsessions.LastKnownNode{})
	if err != nil {
		t.Fatal(err)
	}
	stream := openAgentStream(t, s, newAgentCredentials(t, s, "n-1"))
	if err := stream.Send(helloMessage(s.ClusterID(), "n-1")); err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil { // Receive the newer session's welcome message.
		t.Fatal(err)
	}
	late := controller.InventoryChanged{NodeID: "n-1", Node: &pb.Node{Id: "n-1"}}
	if old.DeliverEvent(func() bool { return s.leaderTerm.Load().enqueueEvent(context.Background(), late) }) {
		t.Error("DeliverEvent() on a replaced session = true, want false")
	}
}

// newAgentCredentials issues credentials for an agent, as a join does.
func newAgentCredentials(t *testing.T, s *Server, id string) *transport.Credentials {
	t.Helper()
	creds, err := s.dir.keys.NewMemberCredentials(transport.Identity{ClusterID: s.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id},
		nil, transport.NodeCertificateLifetime, s.Now())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

func openAgentStream(t *testing.T, s *Server, creds *transport.Credentials) grpc.BidiStreamingClient[pb.AgentMessage, pb.ServerMessage] {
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

func helloMessage(cluster, node string) *pb.AgentMessage {
	return &pb.AgentMessage{Message: &pb.AgentMessage_Hello{Hello: &pb.Hello{ClusterId: cluster,
		Protocol: compat.ProtocolVersion, Node: &pb.Node{
			Id: node, Name: node, Addr: "127.0.0.1:1", CpuMilli: 1000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20010}}}}
}

func TestAgentSessionOpensAndClosesAsProtocolRequires(t *testing.T) {
	s := startSingleServer(t)
	checkRejected := func(name string, m *pb.AgentMessage, creds *transport.Credentials, kind pb.ErrorKind) {
		t.Helper()
		stream := openAgentStream(t, s, creds)
		_ = stream.Send(m)
		if _, err := stream.Recv(); fault.Kind(err) != kind {
			t.Errorf("%s: Recv() returned %v, want error kind %v", name, err, kind)
		}
	}
	own := newAgentCredentials(t, s, "n-1")
	checkRejected("another node", helloMessage(s.ClusterID(), "n-2"), own, pb.ErrorKind_ERROR_KIND_DENIED)
	checkRejected("another cluster", helloMessage("c-other", "n-1"), own, pb.ErrorKind_ERROR_KIND_DENIED)
	checkRejected("no hello", &pb.AgentMessage{Message: &pb.AgentMessage_Heartbeat{Heartbeat: &pb.Heartbeat{}}}, own, pb.ErrorKind_ERROR_KIND_INVALID)
	checkRejected("a server as an agent", helloMessage(s.ClusterID(), s.ServerID()), s.dir.creds, pb.ErrorKind_ERROR_KIND_DENIED)

	stream := openAgentStream(t, s, own)
	if err := stream.Send(helloMessage(s.ClusterID(), "n-1")); err != nil {
		t.Fatal(err)
	}
	m, err := stream.Recv()
	if err != nil || m.GetWelcome() == nil {
		t.Fatalf("response to Hello = %v, %v, want Welcome", m, err)
	}
	w := m.GetWelcome()
	if w.LeaderId != s.ServerID() || w.HeartbeatMs != FastTiming().AgentHeartbeatInterval.Milliseconds() || len(w.ServerAddrs) != 1 || w.ServerAddrs[0] != s.Addr() {
		t.Errorf("Welcome = %v, want this server's ID, address and heartbeat interval", w)
	}
	if m, err = stream.Recv(); err != nil || !m.GetDesired().GetFull() {
		t.Fatalf("message after Welcome = %v, %v, want the full desired state", m, err)
	}
	if node := s.fsm.State().Node("n-1"); node == nil || node.State != pb.NodeState_NODE_STATE_READY {
		t.Errorf("node n-1 after Hello = %v, want state READY", node)
	}
	// A newer session of the same node closes the first session.
	newer := openAgentStream(t, s, own)
	if err := newer.Send(helloMessage(s.ClusterID(), "n-1")); err != nil {
		t.Fatal(err)
	}
	if m, err = newer.Recv(); err != nil || m.GetWelcome() == nil {
		t.Fatalf("first message of the newer session = %v, %v, want Welcome", m, err)
	}
	for err == nil {
		_, err = stream.Recv()
	}
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || !strings.Contains(err.Error(), "newer session") {
		t.Errorf("the older session ended with %v, want a CONFLICT error about a newer session", err)
	}
	// Losing leadership closes every session.
	s.leaderCh <- false
	for err = nil; err == nil; {
		_, err = newer.Recv()
	}
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_LEADER {
		t.Errorf("the session ended with %v after the server lost leadership, want a NOT_LEADER error", err)
	}
}

func TestProgressOfUnknownTaskIsDiscarded(t *testing.T) {
	s := startSingleServer(t)
	state := s.fsm.State()
	s.progress.Record(state, "n-1", []*pb.Progress{{TaskId: "nobody's"}})
	if n := s.progress.Len(); n != 0 {
		t.Errorf("progress.Len() = %d after a report for an unknown task, want 0", n)
	}
}
