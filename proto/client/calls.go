package client

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// SubmitJob submits a job. If req has no request ID, SubmitJob generates one so that retries submit
// the job only once. req is not modified.
//
// After an UNKNOWN or TIMEOUT error, the job may or may not have been submitted. Calling SubmitJob
// again is then safe only with the same request ID, so callers that retry must set the ID
// themselves.
func (c *Client) SubmitJob(ctx context.Context, req *pb.SubmitJobRequest, opts ...grpc.CallOption) (*pb.SubmitJobResponse, error) {
	if req.GetRequestId() == "" {
		req = proto.CloneOf(req)
		if req == nil {
			req = &pb.SubmitJobRequest{}
		}
		req.RequestId = c.opts.newID()
	}
	return c.ClusterServiceClient.SubmitJob(ctx, req, opts...)
}

// SubmitJobs submits several jobs in one write. Like SubmitJob, it generates missing request IDs.
func (c *Client) SubmitJobs(ctx context.Context, req *pb.SubmitJobsRequest, opts ...grpc.CallOption) (*pb.SubmitJobsResponse, error) {
	original := req
	for i, one := range original.GetJobs() {
		if one.GetRequestId() == "" {
			if req == original {
				req = proto.CloneOf(original)
			}
			req.Jobs[i].RequestId = c.opts.newID()
		}
	}
	return c.ClusterServiceClient.SubmitJobs(ctx, req, opts...)
}

// StopJob stops the job with the given ID or name. The name is resolved to an ID first, so that a
// retry cannot stop a newer job that has taken the name.
func (c *Client) StopJob(ctx context.Context, req *pb.StopJobRequest, opts ...grpc.CallOption) (*pb.StopJobResponse, error) {
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: req.GetJobId()}, opts...)
	if err != nil {
		return nil, err
	}
	req = proto.CloneOf(req)
	req.JobId = view.GetJob().GetId()
	return c.ClusterServiceClient.StopJob(ctx, req, opts...)
}

// UpdateJobs changes jobs. Like StopJob, it resolves names to IDs before sending the change.
func (c *Client) UpdateJobs(ctx context.Context, req *pb.UpdateJobsRequest, opts ...grpc.CallOption) (*pb.UpdateJobsResponse, error) {
	req = proto.CloneOf(req)
	for i, name := range req.GetJobIds() {
		view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: name}, opts...)
		if err != nil {
			return nil, err
		}
		req.JobIds[i] = view.GetJob().GetId()
	}
	return c.ClusterServiceClient.UpdateJobs(ctx, req, opts...)
}
