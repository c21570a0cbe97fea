package server

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/agentsessions"
	"llmos/transport"
)

// maxCallbackAddrLen limits the length of the address in a CallBack request.
const maxCallbackAddrLen = 300

// CallBack dials the calling member at the requested address, to check that other members can reach
// the caller.
func (ss *sessionService) CallBack(ctx context.Context, req *pb.CallBackRequest) (*pb.CallBackResponse, error) {
	id, known := transport.PeerIdentity(ctx)
	if !known || len(req.GetAddr()) > maxCallbackAddrLen {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a reachability check requires a cluster member's certificate and an address of at most %d bytes", maxCallbackAddrLen)
	}
	reason := agentsessions.CheckReachable(ctx, ss.server.dir.creds, id, req.GetAddr())
	if id.Role == pb.MemberRole_MEMBER_ROLE_SERVER {
		ss.server.reverseConns.RecordDialBack(id.MemberID, req.GetAddr(), reason, time.Now())
	}
	return &pb.CallBackResponse{Unreached: reason}, nil
}

// AgentConn returns a connection to a node's agent. It prefers a reverse connection opened by the
// agent.
func (s *Server) AgentConn(n *pb.Node) (*grpc.ClientConn, error) {
	if open := s.reverseConns.AgentConn(n.GetId()); open != nil {
		return open, nil
	}
	return s.conns.agentConn(n.GetAddr())
}

// isOutboundOnly reports whether a node accepts no inbound connections.
func (s *Server) isOutboundOnly(nodeID string) bool {
	return s.LocalState().Node(nodeID).GetUnreached() != ""
}

// requestDialBack requests a dial-back from the other servers while this server is not yet in the
// Raft configuration, and logs a warning if the dial-back fails. The leader adds only servers that
// it can reach.
func (s *Server) requestDialBack(ctx context.Context, servers []string) {
	if members, _, err := s.raft.Members(); err != nil || len(members) > 0 {
		return
	}
	for _, addr := range servers {
		conn, err := s.conns.serverConn(addr, "")
		if err != nil {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, statusTimeout+statusTimeout)
		resp, err := pb.NewSessionServiceClient(conn).CallBack(ctx, &pb.CallBackRequest{Addr: s.addr})
		if cancel(); err == nil && resp.GetUnreached() != "" {
			s.log.Warn("this server has joined but is not a Raft member yet, because other servers cannot connect to this server; allow inbound TCP and UDP on the server's port, or set --advertise to a reachable address",
				"addr", s.addr, "by", addr, "why", resp.GetUnreached())
		}
	}
}

func (s *Server) agentClient(n *pb.Node) (pb.AgentServiceClient, error) {
	conn, err := s.AgentConn(n)
	if err != nil {
		return nil, err
	}
	return pb.NewAgentServiceClient(conn), nil
}
