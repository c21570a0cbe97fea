package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const observeInterval = 200 * time.Millisecond

// observer polls the cluster during the faults and records invariant violations.
type observer struct {
	client *client.Client
	cancel context.CancelFunc
	ended  chan struct{}

	polls      int
	claims     map[string]bool // observed claims, keyed by job ID and claim kind
	violations []string
}

func startObserver(ctx context.Context, cl *client.Client) *observer {
	ctx, cancel := context.WithCancel(ctx)
	o := &observer{client: cl, cancel: cancel, ended: make(chan struct{}), claims: map[string]bool{}}
	go func() {
		defer close(o.ended)
		for ctx.Err() == nil {
			o.poll(ctx)
			_ = ctxtime.Sleep(ctx, observeInterval)
		}
	}()
	return o
}

// stop stops polling, adds the observer's counts to r and returns the violations.
func (o *observer) stop(r *report) []string {
	o.cancel()
	<-o.ended
	r.Looks, r.Claims = o.polls, len(o.claims)
	return o.violations
}

// poll lists the jobs and queues once and checks both lists. Each list is a consistent snapshot.
func (o *observer) poll(ctx context.Context) {
	opCtx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	jobs, err := o.client.ListJobs(opCtx, &pb.ListJobsRequest{Limit: 5000})
	if err != nil {
		return // the cluster may be unavailable during a fault
	}
	queues, err := pb.NewClusterServiceClient(o.client).ListQueues(opCtx, &pb.ListQueuesRequest{})
	if err != nil {
		return
	}
	o.polls++
	for _, view := range jobs.Jobs {
		if c := view.Job.Claim; c != nil {
			o.claims[view.Job.Id+" "+c.Kind.String()] = true
		}
	}
	for _, text := range append(checkArrayParallelism(jobs.Jobs), checkQuotas(queues.Queues)...) {
		if !slices.Contains(o.violations, text) && len(o.violations) < 20 {
			o.violations = append(o.violations, text)
		}
	}
}

// checkArrayParallelism returns a violation for each array job that runs more elements at once than
// its spec allows.
func checkArrayParallelism(jobs []*pb.JobView) (out []string) {
	running := map[string]int32{}
	for _, view := range jobs {
		if view.Job.Parent != "" && view.Job.State == pb.JobState_JOB_STATE_RUNNING {
			running[view.Job.Parent]++
		}
	}
	for _, view := range jobs {
		if most := view.Job.Spec.GetArray().GetParallel(); most > 0 && running[view.Job.Id] > most {
			out = append(out, fmt.Sprintf("array %s runs %d array jobs at a time, want at most %d", view.Job.Id, running[view.Job.Id], most))
		}
	}
	return out
}

// checkQuotas returns a violation for each queue that uses more than its nominal quota plus its
// borrowing limit.
func checkQuotas(queues []*pb.QueueView) (out []string) {
	for _, view := range queues {
		for _, limit := range view.Queue.Limits {
			for _, used := range view.Used {
				if used.Resource == limit.Resource && limit.Borrow >= 0 && used.Nominal > limit.Nominal+limit.Borrow {
					out = append(out, fmt.Sprintf("queue %s has %d of %s allocated, want at most its quota %d plus its borrowing limit %d", view.Queue.Name,
						used.Nominal, limit.Resource, limit.Nominal, limit.Borrow))
				}
			}
		}
	}
	return out
}
