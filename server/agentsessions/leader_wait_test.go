package agentsessions

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"llmos/proto/compat"
)

// fakeElectingServer fakes server s-2 in a cluster that elects a new leader after a delay.
type fakeElectingServer struct {
	begun time.Time
	after time.Duration
	id    string
}

func (e fakeElectingServer) ServerID() string          { return "s-2" }
func (e fakeElectingServer) Stopping() <-chan struct{} { return nil }
func (e fakeElectingServer) Leader() (id, addr string, isSelf bool) {
	switch since := time.Since(e.begun); {
	case since < e.after/2:
		return "s-1", "old:7300", false // The old leader's failure is not detected yet.
	case since < e.after:
		return "", "", false
	case e.id == e.ServerID():
		return e.id, "own:7300", since >= e.after+time.Second/10 // The new leader is ready once it has applied its log.
	}
	return e.id, "new:7300", false
}

func TestAwaitLeaderBlocksUntilNewLeaderIsReady(t *testing.T) {
	for _, c := range []struct {
		why, unreachable, id string
		after, least         time.Duration
	}{
		{"an agent that looks for any server", "", "s-3", time.Second, 0},
		{"another server is elected", "old:7300", "s-3", time.Second, time.Second},
		{"this one is elected", "other:7300,old:7300", "s-2", time.Second, time.Second + time.Second/10},
		{"nobody is", "old:7300", "s-3", time.Hour, newLeaderTimeout},
		{"the leader lives, and others do not", "other:7300", "s-3", time.Hour, 0},
	} {
		t.Run(c.why, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				ctx := t.Context()
				if c.unreachable != "" {
					ctx = metadata.NewIncomingContext(context.WithoutCancel(ctx), metadata.Pairs(compat.UnreachableMetadataKey, c.unreachable))
				}
				WaitForNewLeader(ctx, fakeElectingServer{begun: begun, after: c.after, id: c.id})
				if took := time.Since(begun); took < c.least || took > c.least+2*minLeaderPollInterval+c.least/leaderPollBackoffDivisor {
					t.Errorf("WaitForNewLeader() blocked for %v, want about %v", took, c.least)
				}
			})
		})
	}
}
