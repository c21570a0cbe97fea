package main

import (
	"context"
	"sync"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

// clientPool is a set of clients, each with a separate connection.
type clientPool []*client.Client

// connect returns conns clients whose connections are already established. Otherwise, with 5,000
// calls over 64 connections, the handshakes of the first calls would determine the p99 latency.
func connect(ctx context.Context, cluster *rig.Cluster, conns int) (clients clientPool, err error) {
	for range conns {
		c, err := cluster.Client()
		if err == nil {
			clients = append(clients, c)
			_, err = c.ListQueues(ctx, &pb.ListQueuesRequest{})
		}
		if err != nil {
			clients.close()
			return nil, err
		}
	}
	return clients, nil
}

func (p clientPool) close() {
	for _, c := range p {
		_ = c.Close()
	}
}

// submit submits jobs that stay pending, one per request. The results are the same as for call.
func (p clientPool) submit(ctx context.Context, jobs int) (took []time.Duration, entries int, err error) {
	return p.call(jobs, func(c *client.Client) (uint64, error) {
		resp, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: pendingJobSpec()})
		return resp.GetIndex(), err
	})
}

// call spreads the calls over all clients. It returns the latency of each call and the number of
// distinct Raft log entries that the calls produced.
func (p clientPool) call(calls int, call func(*client.Client) (index uint64, err error)) (took []time.Duration, entries int, err error) {
	var mu sync.Mutex
	var all sync.WaitGroup
	indexes := map[uint64]bool{}
	for _, c := range p {
		all.Go(func() {
			for range calls / len(p) {
				began := time.Now()
				index, failed := call(c)
				mu.Lock()
				took = append(took, time.Since(began))
				indexes[index] = true
				if failed != nil {
					err = failed
				}
				mu.Unlock()
				if failed != nil {
					return
				}
			}
		})
	}
	all.Wait()
	return took, len(indexes), err
}
