// Package trivial loads a cluster with jobs and a service that do almost no work, so that the
// measured cost is the overhead of llmos itself. The control plane benchmarks use this package. It
// applies no pass/fail thresholds.
package trivial

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

const statusPollInterval = 50 * time.Millisecond

// requestCounter generates unique request IDs for this process. Submissions with the same ID would
// be deduplicated into one job.
var requestCounter atomic.Int64

// Submit submits a job with one task and returns the job ID.
func Submit(ctx context.Context, cl *client.Client, command ...string) (string, error) {
	answer, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{
		RequestId: fmt.Sprintf("bench-%d", requestCounter.Add(1)),
		Spec: &pb.JobSpec{GenerateName: "bench", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50,
			Roles: []*pb.RoleSpec{{Name: "task", Count: 1, Command: command,
				Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 1 << 20}}}},
	})
	if err != nil {
		return "", err
	}
	return answer.JobId, nil
}

// SubmitMany submits the given number of jobs over conns concurrent connections and returns the
// latency of each submission.
func SubmitMany(ctx context.Context, c *rig.Cluster, jobs, conns int, command ...string) ([]time.Duration, error) {
	took, errs := make([][]time.Duration, conns), make([]error, conns)
	var running sync.WaitGroup
	var next atomic.Int64
	for i := range conns {
		running.Go(func() {
			var cl *client.Client
			if cl, errs[i] = c.Client(); errs[i] != nil {
				return
			}
			defer cl.Close()
			for next.Add(1) <= int64(jobs) && errs[i] == nil {
				began := time.Now()
				_, errs[i] = Submit(ctx, cl, command...)
				took[i] = append(took[i], time.Since(began))
			}
		})
	}
	running.Wait()
	return slices.Concat(took...), errors.Join(errs...)
}

// WaitUntilIdle waits until no job is pending or running.
func WaitUntilIdle(ctx context.Context, cl *client.Client) error { return WaitUntilAtMost(ctx, cl, 0) }

// WaitUntilAtMost waits until at most the given number of jobs are pending or running.
func WaitUntilAtMost(ctx context.Context, cl *client.Client, jobs int) error {
	tick := time.NewTicker(statusPollInterval)
	defer tick.Stop()
	for {
		status, err := cl.GetStatus(ctx, &pb.GetStatusRequest{})
		if err != nil {
			return err
		}
		if int(status.JobsPending+status.JobsRunning) <= jobs {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%d jobs pending, %d running: %w", status.JobsPending, status.JobsRunning, ctx.Err())
		case <-tick.C:
		}
	}
}
