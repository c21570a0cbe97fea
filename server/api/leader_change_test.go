package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// leaderlessBackend is a Backend whose leader has died. It reports the new leader after the delay
// in known.
type leaderlessBackend struct {
	Backend
	begun time.Time
	known time.Duration
}

func (b leaderlessBackend) ServerID() string                                     { return "s-2" }
func (b leaderlessBackend) Stopping() <-chan struct{}                            { return nil }
func (b leaderlessBackend) LeaderConn(context.Context) (*grpc.ClientConn, error) { return nil, nil }
func (b leaderlessBackend) Leader() (id, addr string, isSelf bool) {
	if time.Since(b.begun) < b.known {
		return "s-1", "old:7300", false
	}
	return "s-3", "new:7300", false
}

// TestCallRetriesImmediatelyOnNewLeader checks that a leader change interrupts the retry backoff,
// which exists only to protect an overloaded leader.
func TestCallRetriesImmediatelyOnNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := leaderlessBackend{begun: time.Now(), known: 1300 * time.Millisecond}
		g := &authInterceptor{b: b, leaderTimeout: leaderWaitTimeout}
		requested := 0
		err := g.runOnLeader(t.Context(), callInfo{}, false, leaderCall{remote: func(context.Context, *grpc.ClientConn) (bool, error) {
			requested++
			if id, _, _ := b.Leader(); id == "s-1" {
				return false, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "connection refused")
			}
			return false, nil
		}})
		if late := time.Since(b.begun) - b.known; err != nil || late > leaderPollInterval {
			t.Errorf("the call returned %v, %v after the new leader was known; want success within %v", err, late, leaderPollInterval)
		}
		if requested > 10 {
			t.Errorf("the server called the dead leader %d times, want at most 9", requested-1)
		}
	})
}
