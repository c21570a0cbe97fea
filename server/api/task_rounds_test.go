package api

import (
	"context"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestRoundWaitEndsBeforeDeadline(t *testing.T) {
	now := time.Now()
	for remaining, want := range map[time.Duration]time.Duration{
		time.Hour:              maxRoundWait,
		6 * time.Second:        4 * time.Second,
		300 * time.Millisecond: 200 * time.Millisecond,
		0:                      0,
	} {
		ctx, cancel := context.WithDeadline(t.Context(), now.Add(remaining))
		if got := roundWaitLimit(ctx, now); got != want {
			t.Errorf("roundWaitLimit() with %v remaining = %v, want %v", remaining, got, want)
		}
		cancel()
	}
	if got := roundWaitLimit(context.Background(), now); got != maxRoundWait {
		t.Errorf("roundWaitLimit() without a deadline = %v, want %v", got, maxRoundWait)
	}
}

func TestWaitForOpenRoundReturnsRunInsteadOfTimeout(t *testing.T) {
	c := newRoundsCluster(t)
	api := c.agent("n-1")
	ctx, cancel := context.WithTimeout(c.ctx, maxRoundWait)
	defer cancel()
	resp, err := api.GetRounds(ctx, &pb.GetRoundsRequest{Task: siteTask, AwaitRound: 2})
	if err != nil || resp.Run.GetJobId() != "train-1" {
		t.Errorf("GetRounds() = %v, %v; want the run of train-1", resp, err)
	}
}
