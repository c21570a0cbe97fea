package client

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
)

// WatchRoutes calls fn with the current gateway routes and with each update, until ctx is done. If
// a connection breaks, it resumes on another server. fn never receives an older version after a
// newer one, but intermediate versions may be skipped.
func (c *Client) WatchRoutes(ctx context.Context, fn func(*pb.ServiceRoutes)) error {
	req := &pb.WatchRoutesRequest{}
	return c.withRetry(ctx, retryPolicies[pb.ClusterService_WatchRoutes_FullMethodName], func(ctx context.Context, conn *grpc.ClientConn) (progress bool, err error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stream, err := pb.NewClusterServiceClient(conn).WatchRoutes(ctx, req)
		if err != nil {
			return false, err
		}
		for {
			routes, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return progress, streamEndedError("the stream of service route updates")
			}
			if err != nil {
				return progress, err
			}
			progress = true
			req.AfterIndex = routes.GetIndex()
			fn(routes)
		}
	})
}
