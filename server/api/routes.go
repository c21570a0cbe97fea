package api

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/gateway/routes"
)

// minRoutesSendInterval is the minimum time between two route updates sent to a gateway.
const minRoutesSendInterval = 20 * time.Millisecond

// WatchRoutes streams the routing table to a gateway, once at first and again after each change.
// Any server can serve the stream, even without a leader. A gateway that switches servers passes
// the last index that it received, so it never gets an older table.
func (s *clusterService) WatchRoutes(req *pb.WatchRoutesRequest, stream grpc.ServerStreamingServer[pb.ServiceRoutes]) error {
	ctx := stream.Context()
	var sent *state.State
	for {
		changed := s.b.StateChanged()
		st := s.b.LocalState()
		if st.Index() > req.GetAfterIndex() && (sent == nil || !sent.SameRoutes(st)) {
			if err := stream.Send(s.b.Routes(st)); err != nil {
				return err
			}
			sent = st
			_ = ctxtime.Sleep(ctx, minRoutesSendInterval)
		}
		select {
		case <-changed:
		case <-s.b.Stopping():
			return serverStoppingError()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// ConnectReplica connects a standalone gateway to a replica through the replica's agent.
func (s *clusterService) ConnectReplica(gateway grpc.BidiStreamingServer[pb.ForwardInput, pb.ForwardOutput]) error {
	first, err := gateway.Recv()
	if err != nil {
		return err
	}
	if first.GetStart() == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first message of the stream must specify a replica and a port")
	}
	ctx, cancel := s.cancelOnShutdown(gateway.Context())
	defer cancel()
	agent, err := OpenReplicaStream(ctx, s.b, first.GetStart())
	if err != nil {
		return err
	}
	return relayBidiStream(gateway, agent, first)
}

// OpenReplicaStream opens a Forward stream to the agent of the replica that start names, and sets
// the task ID in start. The caller sends start as the first message. Only the ports in the routes
// can be reached.
func OpenReplicaStream(ctx context.Context, b Backend, start *pb.ForwardStart) (pb.AgentService_ForwardClient, error) {
	st := b.LocalState()
	task := routes.TaskServingPort(st, start.JobId, start.Port)
	if task == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is not a replica that serves on port %d", start.JobId, start.Port)
	}
	node := st.Node(task.NodeId)
	conn, err := b.AgentConn(node)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to node %s: %w", node.GetName(), err)
	}
	start.TaskId = task.Id
	stream, err := pb.NewAgentServiceClient(conn).Forward(ctx)
	return stream, fault.Crossed(err, false)
}
