package server

import (
	"context"
	"errors"
	"io"
	"net"

	"google.golang.org/grpc/peer"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/agentsessions"
	"llmos/server/controller"
	"llmos/transport"
	"llmos/transport/sessionmsg"
)

// Limits for agent sessions.
const (
	maxReportsPerMessage = 65536 // task reports in one message
)

// sessionService implements pb.SessionServiceServer.
type sessionService struct {
	pb.UnimplementedSessionServiceServer
	server *Server
}

// Connect serves one agent's session. The session ends when the agent disconnects, the node opens a
// newer session, the send queue overflows or leadership ends.
func (ss *sessionService) Connect(stream agentsessions.Stream) error {
	agentsessions.WaitForNewLeader(stream.Context(), ss.server)
	t := ss.server.leaderTerm.Load()
	if t == nil {
		return ss.server.notLeaderError()
	}
	hello, err := agentsessions.ReceiveHello(stream)
	if err != nil {
		return err
	}
	if err := ss.validateHello(stream.Context(), hello); err != nil {
		return err
	}
	s, err := t.hub.OpenSession(stream.Context(), hello.Node, agentsessions.LocationFromHello(hello), lastKnownNode(ss.server.fsm.State(), hello.Node.Id))
	if err != nil {
		return err
	}
	defer t.hub.RemoveSession(s)
	opened := controller.SessionOpened{NodeID: s.Node, Session: s.Number, Hello: hello, SourceHost: sourceHost(stream.Context())}
	if !t.enqueueEvent(stream.Context(), opened) {
		return ss.server.notLeaderError()
	}
	ss.server.log.Info("agent connected", "node", s.Node, "name", hello.Node.Name, "session", s.Number)
	err = ss.serveSession(stream, t, s, hello.Protocol)
	t.enqueueEvent(context.WithoutCancel(stream.Context()), controller.SessionClosed{NodeID: s.Node, Session: s.Number})
	ss.server.log.Info("agent disconnected", "node", s.Node, "session", s.Number, "reason", err)
	return err
}

// sourceHost returns the IP address from which a call arrived, or "" if the address is unknown.
func sourceHost(ctx context.Context) string {
	caller, known := peer.FromContext(ctx)
	if !known || caller.Addr == nil {
		return ""
	}
	host, _, _ := net.SplitHostPort(caller.Addr.String())
	return host
}

// lastKnownNode returns the state's record of a node, including whether the node has live tasks.
func lastKnownNode(st *state.State, node string) agentsessions.LastKnownNode {
	busy := false
	for t := range st.NodeTasks(node) {
		busy = busy || state.IsTaskLive(t.State)
	}
	return agentsessions.NewLastKnownNode(st.Node(node), busy)
}

// validateHello checks that a hello matches the agent's certificate and this server's cluster and
// generation. It also records the certificate's key in hello.Node; see recordNodeKey.
func (ss *sessionService) validateHello(ctx context.Context, hello *pb.Hello) error {
	id, _ := transport.PeerIdentity(ctx)
	if id.MemberID != hello.Node.Id {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the agent's certificate was issued to %s, but the agent identified itself as node %s", id, hello.Node.Id)
	}
	if hello.ClusterId != ss.server.ClusterID() {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "node %s belongs to cluster %q, but this server belongs to cluster %s", hello.Node.Id, hello.ClusterId, ss.server.ClusterID()).
			Hint("start the agent with a data directory from this cluster, or join the agent to this cluster with a token")
	}
	if err := ss.server.checkGeneration(hello.Node.Name, compat.NewGeneration(hello.Generation, hello.GenerationTag)); err != nil {
		return err
	}
	if len(hello.Tasks) > maxReportsPerMessage {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the agent's hello message lists %d tasks; the limit is %d", len(hello.Tasks), maxReportsPerMessage)
	}
	ss.recordNodeKey(ctx, hello.Node)
	// An agent rejoins with its token only if it is rejected before the welcome message.
	return fault.Of(access.CheckEnrollment(ss.server.fsm.State().Enrollment(id.MemberID), hello.Node.KeySha256))
}

// recordNodeKey stores the hash of the peer certificate's key in n. It resets the node's key
// revision unless the current CA issued the certificate, because only such a certificate shows that
// the node has completed a rotation.
func (ss *sessionService) recordNodeKey(ctx context.Context, n *pb.Node) {
	n.KeySha256 = transport.PeerKeyHash(ctx)
	if !ss.server.dir.keys.IsCurrentIssuer(transport.PeerIssuerKeyID(ctx)) {
		n.KeysRevision = 0
	}
}

// serveSession relays messages in both directions until the session ends. Sending runs in a
// separate goroutine, because a Send that is blocked on a dead agent returns only after the handler
// returns.
func (ss *sessionService) serveSession(stream agentsessions.Stream, t *leaderTerm, s *agentsessions.Session, protocol uint32) error {
	done := make(chan error, 2)
	go func() { done <- ss.receiveLoop(stream, t, s) }()
	go func() { done <- ss.sendLoop(stream, s, protocol) }()
	select {
	case err := <-done:
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	case <-s.Done:
		return s.Err
	case <-t.ctx.Done():
		return ss.server.notLeaderError()
	}
}

// sendLoop sends queued messages, key updates and node revocations to the agent until the stream
// ends.
func (ss *sessionService) sendLoop(stream agentsessions.Stream, s *agentsessions.Session, protocol uint32) error {
	m, revoked := ss.server.revokedNodes.AgentMessage()
	if m != nil {
		if err := stream.Send(m); err != nil {
			return err
		}
	}
	m, rotated := ss.server.dir.keys.AgentMessage()
	for {
		if m != nil {
			ss.server.port.ThrottleAgentSend()
			if err := sendInParts(stream, m, protocol); err != nil {
				return err
			}
		}
		select {
		case m = <-s.Out:
		case <-rotated:
			m, rotated = ss.server.dir.keys.AgentMessage()
		case <-revoked:
			m, revoked = ss.server.revokedNodes.AgentMessage()
		case <-stream.Context().Done():
			return context.Cause(stream.Context())
		}
	}
}

// sendInParts sends m, in several messages if it is a large desired state.
func sendInParts(stream agentsessions.Stream, m *pb.ServerMessage, protocol uint32) error {
	if m.GetDesired() == nil || !compat.IsSupported(protocol) { // such an agent can stop the tasks that a part omits
		return stream.Send(m)
	}
	for _, part := range sessionmsg.SplitDesired(m.GetDesired()) {
		if err := stream.Send(&pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: part}}); err != nil {
			return err
		}
	}
	return nil
}

// receiveLoop converts the agent's messages to controller events.
func (ss *sessionService) receiveLoop(stream agentsessions.Stream, t *leaderTerm, s *agentsessions.Session) error {
	ctx := stream.Context()
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		var ev controller.Event = controller.HeartbeatReceived{NodeID: s.Node}
		switch {
		case s.ResendAck(m.GetReports()):
		case m.GetReports() != nil:
			r := m.GetReports()
			if n := len(r.Reports) + len(r.Checkpoints); n > maxReportsPerMessage {
				return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the agent's message contains %d reports; the limit is %d", n, maxReportsPerMessage)
			}
			ev = controller.ReportsReceived{NodeID: s.Node, Session: s.Number, Seq: r.Seq, Reports: r.Reports, Checkpoints: r.Checkpoints}
		case m.GetInventory() != nil:
			if m.GetInventory().Id != s.Node {
				return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "node %s sent the hardware inventory of a different node, %s", s.Node, m.GetInventory().Id)
			}
			ss.recordNodeKey(ctx, m.GetInventory())
			ev = controller.InventoryChanged{NodeID: s.Node, Node: m.GetInventory()}
		case m.GetTelemetry() != nil:
			ss.server.progress.Record(ss.server.fsm.State(), s.Node, m.GetTelemetry().Progress)
			ss.server.samples.Record(s.Node, m.GetTelemetry().Node)
			sample := m.GetTelemetry().Node
			ev = controller.ProgressReceived{NodeID: s.Node, Progress: m.GetTelemetry().Progress, Leases: m.GetTelemetry().Leases,
				Links: sample.GetLinks(), DiskFreeBytes: sample.GetDiskFreeBytes()}
		case m.GetTransfers() != nil:
			ev = controller.TransfersReceived{NodeID: s.Node, Session: s.Number, Transfers: m.GetTransfers()}
		case m.GetGangListRequest() != nil:
			ev = controller.GangListRequested{NodeID: s.Node, Session: s.Number, Request: m.GetGangListRequest()}
		case m.GetNetworkProbeResult() != nil:
			ev = controller.NetworkProbeDone{NodeID: s.Node, Session: s.Number, Result: m.GetNetworkProbeResult()}
		case m.GetHeartbeat() != nil:
			ss.server.clock.RecordPeerTime(s.Node, m.GetHeartbeat().TimeMs)
		case m.GetHello() != nil:
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the agent sent a second hello message in the same session")
		}
		if _, isHeartbeat := ev.(controller.HeartbeatReceived); isHeartbeat && ss.server.fsm.State().Node(s.Node).GetState() == pb.NodeState_NODE_STATE_READY {
			t.hub.RecordHeartbeat(s)
			continue
		}
		if !s.DeliverEvent(func() bool { return t.enqueueEvent(ctx, ev) }) {
			return ss.server.notLeaderError()
		}
	}
}
