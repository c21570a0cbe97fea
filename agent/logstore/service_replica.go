package logstore

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/objstore"
)

// peerConn is a replicaConn that sends to another agent.
type peerConn struct{ conn *grpc.ClientConn }

// AppendPieces implements replicaConn with a single KeepLogs RPC.
func (c *peerConn) AppendPieces(ctx context.Context, pieces []*pb.LogPiece) ([]int64, error) {
	resp, err := pb.NewAgentServiceClient(c.conn).KeepLogs(ctx, &pb.KeepLogsRequest{Pieces: pieces})
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	if len(resp.GetKept()) != len(pieces) {
		return nil, errAckCountMismatch
	}
	return resp.Kept, nil
}

// AppendInherited implements heirConn.
func (c *peerConn) AppendInherited(ctx context.Context, origin string, piece *pb.LogPiece) (int64, error) {
	resp, err := pb.NewAgentServiceClient(c.conn).KeepLogs(ctx, &pb.KeepLogsRequest{Pieces: []*pb.LogPiece{piece}, OriginNodeId: origin})
	if err != nil {
		return 0, fault.Crossed(err, false)
	}
	if len(resp.GetKept()) != 1 {
		return 0, errAckCountMismatch
	}
	return resp.Kept[0], nil
}

func (c *peerConn) Close() error { return c.conn.Close() }

// KeepLogs stores log pieces from the calling node. Replicas are keyed by the caller's
// authenticated node ID, so a node cannot write to another node's logs. Logs that a drained node
// hands over are stored separately.
func (s *Service) KeepLogs(ctx context.Context, req *pb.KeepLogsRequest) (*pb.KeepLogsResponse, error) {
	id, ok := transport.PeerIdentity(ctx)
	if !ok || id.Role != pb.MemberRole_MEMBER_ROLE_AGENT {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "node %s accepts log replicas only from other nodes, and %s is not a node", s.site.NodeName, id)
	}
	node := id.MemberID
	if req.GetOriginNodeId() != "" {
		if err := s.replicator.checkHandover(id.MemberID, req); err != nil {
			return nil, err
		}
		node = req.OriginNodeId + inheritedSuffix
		s.replicator.noteInherited()
	}
	resp := &pb.KeepLogsResponse{}
	for _, p := range req.GetPieces() {
		kept, err := s.replicator.local.appendPiece(ctx, node, p)
		if err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s cannot store the log of task %s: %w", s.site.NodeName, p.GetTaskId(), err)
		}
		resp.Kept = append(resp.Kept, kept)
	}
	return resp, nil
}

// streamReplica streams another node's task log from the local replica and the external store. It
// does not wait for more output, so a following caller must poll.
func (s *Service) streamReplica(req *pb.ReadLogsRequest, stream grpc.ServerStreamingServer[pb.LogChunk]) error {
	from := readPosition{Node: req.GetCopyOf(), Queue: req.GetQueue(), Task: req.GetTaskId(), Offset: req.GetOffset(), TailLines: req.GetTailLines()}
	rank := rankFromTaskID(req.GetTaskId(), req.GetRank())
	send := withProgressFilter(req, func(c *pb.LogChunk) error {
		c.TaskId, c.Rank = req.GetTaskId(), rank
		return stream.Send(c)
	})
	found := false
	sources := []struct {
		store *replicaStore
		node  string
	}{{s.replicator.local, from.Node}, {s.replicator.local, from.Node + inheritedSuffix}, {s.replicator.external, from.Node}}
	for _, source := range sources {
		if source.store == nil {
			continue
		}
		from.Node = source.node
		next, ended, err := source.store.readLog(stream.Context(), from, send)
		if errors.Is(err, objstore.ErrNotFound) {
			continue
		}
		if err != nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the log replica of task %s: %w", req.GetTaskId(), err)
		}
		if ended {
			return stream.Send(&pb.LogChunk{TaskId: req.GetTaskId(), Rank: rank, Offset: next, End: true})
		}
		from.Offset, from.TailLines, found = next, 0, true
	}
	if !found {
		return s.noReplicaError(req)
	}
	return nil
}

func (s *Service) noReplicaError(req *pb.ReadLogsRequest) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s has no replica of the log of task %q", s.site.NodeName, req.GetTaskId())
}
