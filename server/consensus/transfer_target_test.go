package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "llmos/proto/llmos/v1"
)

// fakeStatusResponse is a fake server's response: its log index and the delay before it responds.
// An index of 0 means that the request fails.
type fakeStatusResponse struct {
	index uint64
	after time.Duration
}

func TestLeadershipTransferPicksUpToDateServer(t *testing.T) {
	const leaderIndex, ms, never = 5000, time.Millisecond, time.Hour
	for _, c := range []struct {
		why   string
		a, b  fakeStatusResponse
		want  string
		after time.Duration
	}{
		{"one has just been started, and answers first", fakeStatusResponse{700, ms}, fakeStatusResponse{4999, 2 * ms}, "b", 2 * ms},
		{"nobody waits for a silent one", fakeStatusResponse{4998, ms}, fakeStatusResponse{5000, never}, "a", ms},
		{"both are behind", fakeStatusResponse{900, ms}, fakeStatusResponse{700, 2 * ms}, "a", 2 * ms},
		{"one is behind, and the other silent", fakeStatusResponse{700, ms}, fakeStatusResponse{5000, never}, "a", transferProbeTimeout},
		{"one is behind, and the other refuses", fakeStatusResponse{700, ms}, fakeStatusResponse{0, 2 * ms}, "a", 2 * ms},
		{"none answers", fakeStatusResponse{0, ms}, fakeStatusResponse{5000, never}, "", transferProbeTimeout},
	} {
		t.Run(c.why, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				got := PickTransferTarget([]string{"a", "b"}, leaderIndex, func(ctx context.Context, id string) (*pb.ClusterStatus, error) {
					return map[string]fakeStatusResponse{"a": c.a, "b": c.b}[id].respond(ctx)
				})
				if elapsed := time.Since(start); got != c.want || elapsed != c.after {
					t.Errorf("PickTransferTarget() = %q after %v, want %q after %v", got, elapsed, c.want, c.after)
				}
			})
		})
	}
}

func (s fakeStatusResponse) respond(ctx context.Context) (*pb.ClusterStatus, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(s.after):
	}
	if s.index == 0 {
		return nil, errors.New("connection refused")
	}
	return &pb.ClusterStatus{AppliedIndex: s.index}, nil
}
