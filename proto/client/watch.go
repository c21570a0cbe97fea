package client

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// WatchJob calls fn with the job's current view and with each update. It returns nil after the view
// of the job's final state. An error from fn stops the watch and is returned unchanged.
//
// If a connection breaks, WatchJob resumes on another server from the index of the last view.
// Intermediate views may be skipped, but the latest view is always delivered.
func (c *Client) WatchJob(ctx context.Context, job string, fn func(*pb.JobView) error) error {
	w := &jobWatcher{req: &pb.WatchJobRequest{JobId: job}, fn: fn}
	err := c.withRetry(ctx, retryPolicies[pb.ClusterService_WatchJob_FullMethodName], w.run)
	if w.callbackErr != nil {
		return w.callbackErr
	}
	return err
}

// jobWatcher holds the state of one WatchJob call across reconnects.
type jobWatcher struct {
	req         *pb.WatchJobRequest
	fn          func(*pb.JobView) error
	callbackErr error // returned by fn
}

func (w *jobWatcher) run(ctx context.Context, conn *grpc.ClientConn) (progress bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewClusterServiceClient(conn).WatchJob(ctx, w.req)
	if err != nil {
		return false, err
	}
	for {
		view, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return progress, streamEndedError("the stream of updates for job " + w.req.JobId)
		}
		if err != nil {
			return progress, err
		}
		progress = true
		// Resume by ID, because a newer job could take the name while the connection is down.
		w.req.JobId, w.req.AfterIndex = view.GetJob().GetId(), view.GetIndex()
		if err := w.fn(view); err != nil {
			w.callbackErr = err
			return true, nil
		}
		if Finished(view.GetJob().GetState()) {
			return true, nil
		}
	}
}

// Finished reports whether s is a terminal job state.
func Finished(s pb.JobState) bool {
	switch s {
	case pb.JobState_JOB_STATE_SUCCEEDED, pb.JobState_JOB_STATE_FAILED, pb.JobState_JOB_STATE_CANCELLED:
		return true
	}
	return false
}

func streamEndedError(what string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%s ended unexpectedly", what)
}
