package client

import (
	"context"
	"iter"
	"slices"
	"time"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// StopResult is the outcome of stopping one job. Either Response or Err is set.
type StopResult struct {
	Response *pb.StopJobResponse
	Err      error
}

// StopEach stops the jobs with the given IDs or names in order, and yields each job's index and
// result. timeout limits each request.
//
// StopEach sends the jobs in batches. If the server rejects a batch,
// StopEach sends the jobs of that batch one at a time. Each job thus gets the error that StopJob
// returns, and a caller that ends the iteration at a rejected job leaves the later jobs running.
// If the cluster is unavailable, all remaining jobs get that error without further requests.
func (c *Client) StopEach(ctx context.Context, jobs []string, reason string, timeout time.Duration) iter.Seq2[int, StopResult] {
	return func(yield func(int, StopResult) bool) {
		var err error // of the latest request
		index := 0
		for batch := range slices.Chunk(jobs, limits.JobsPerStop) {
			var stopped []*pb.StopJobResponse
			if len(batch) > 1 && !isTransient(fault.Kind(err)) {
				stopped, err = c.stopBatch(ctx, batch, reason, timeout)
			}
			for i, job := range batch {
				var resp *pb.StopJobResponse
				if i < len(stopped) {
					resp = stopped[i]
				} else if !isTransient(fault.Kind(err)) {
					callCtx, cancel := context.WithTimeout(ctx, timeout)
					resp, err = c.StopJob(callCtx, &pb.StopJobRequest{JobId: job, Reason: reason})
					cancel()
				}
				if !yield(index, StopResult{Response: resp, Err: err}) {
					return
				}
				index++
			}
		}
	}
}

// stopBatch stops jobs in one write. Like StopJob, it resolves names to IDs first.
func (c *Client) stopBatch(ctx context.Context, jobs []string, reason string, timeout time.Duration) ([]*pb.StopJobResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	resolved, err := c.StopJobs(ctx, &pb.StopJobsRequest{JobIds: jobs, DryRun: true})
	if err != nil {
		return nil, err
	}
	req := &pb.StopJobsRequest{Reason: reason}
	for _, job := range resolved.Jobs {
		req.JobIds = append(req.JobIds, job.JobId)
	}
	resp, err := c.StopJobs(ctx, req)
	return resp.GetJobs(), err
}
