package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "llmos/proto/llmos/v1"
)

// says is a fake server's response: its log index and the delay before it responds. An index of 0
// means that the request fails.
type says struct {
	index uint64
	after time.Duration
}

func TestLeadershipTransferPicksUpToDateServer(t *testing.T) {
	const leaderIndex, ms, never = 5000, time.Millisecond, time.Hour
	for _, c := range []struct {
		why   string
		a, b  says
		want  string
		after time.Duration
	}{
		{"one has just been started, and answers first", says{700, ms}, says{4999, 2 * ms}, "b", 2 * ms},
		{"nobody waits for a silent one", says{4998, ms}, says{5000, never}, "a", ms},
		{"both are behind", says{900, ms}, says{700, 2 * ms}, "a", 2 * ms},
		{"one is behind, and the other silent", says{700, ms}, says{5000, never}, "a", transferProbeTimeout},
		{"one is behind, and the other refuses", says{700, ms}, says{0, 2 * ms}, "a", 2 * ms},
		{"none answers", says{0, ms}, says{5000, never}, "", transferProbeTimeout},
	} {
		t.Run(c.why, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				got := PickTransferTarget([]string{"a", "b"}, leaderIndex, func(ctx context.Context, id string) (*pb.ClusterStatus, error) {
					return map[string]says{"a": c.a, "b": c.b}[id].answer(ctx)
				})
				if elapsed := time.Since(start); got != c.want || elapsed != c.after {
					t.Errorf("%q after %v, want %q after %v", got, elapsed, c.want, c.after)
				}
			})
		})
	}
}

func (s says) answer(ctx context.Context) (*pb.ClusterStatus, error) {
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
