package main

import (
	"context"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const replicationPollInterval = 50 * time.Millisecond

// watchReplication starts measuring the replication time of each checkpoint: the time from the
// script's rename until a second host has the checkpoint, including hashing and transfer. The
// returned function stops measuring and returns the times.
func (c *cluster) watchReplication(ctx context.Context) (end func() []time.Duration, err error) {
	cl, err := c.Client()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan []time.Duration, 1)
	go func() {
		defer cl.Close()
		var took []time.Duration
		for newest := int64(0); ; {
			list, _ := cl.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: "training"}) // the next poll retries after an error
			for _, step := range list.GetCheckpoints() {
				if len(step.NodeNames) > 1 && step.SavedMs > newest {
					newest, took = step.SavedMs, append(took, time.Since(time.UnixMilli(step.SavedMs)))
				}
			}
			if ctxtime.Sleep(ctx, replicationPollInterval) != nil {
				done <- took
				return
			}
		}
	}()
	return func() []time.Duration { cancel(); return <-done }, nil
}
