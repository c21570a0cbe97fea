package main

import (
	"context"
	"sync"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
)

// callers each have a connection of their own.
type callers []*client.Client

// connect gives so many whose connections stand: of 5,000 calls over 64 the first ones, with their handshakes, would be the slowest hundredth.
func connect(ctx context.Context, cluster *rig.Cluster, conns int) (clients callers, err error) {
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

func (clients callers) close() {
	for _, c := range clients {
		_ = c.Close()
	}
}

// submit submits jobs that wait, one by one, and gives what call does.
func (clients callers) submit(ctx context.Context, jobs int) (took []time.Duration, entries int, err error) {
	return clients.call(jobs, func(c *client.Client) (uint64, error) {
		resp, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: waiting()})
		return resp.GetIndex(), err
	})
}

// call gives how long each call took, and how many entries of the log they shared.
func (clients callers) call(calls int, call func(*client.Client) (index uint64, err error)) (took []time.Duration, entries int, err error) {
	var mu sync.Mutex
	var all sync.WaitGroup
	indexes := map[uint64]bool{}
	for _, c := range clients {
		all.Go(func() {
			for range calls / len(clients) {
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
