package server

import (
	"context"
	"testing"
	"time"

	"llmos/test/harness/wait"
)

// TestServerWithSkewedClockUsesMajorityTime uses a server whose clock is a day behind two other
// members. The server must timestamp entries with the majority's time and report the skew in its
// status.
func TestServerWithSkewedClockUsesMajorityTime(t *testing.T) {
	s := startSingleServer(t)
	const day = 24 * time.Hour
	start := time.Now()
	wait.For(t, "an entry timestamped with the majority's time", func() bool {
		for _, other := range []string{"s-2", "n-1"} {
			s.clock.RecordPeerTime(other, time.Now().Add(day).UnixMilli())
		}
		if _, err := s.Propose(context.Background(), submitJobCommand("dated")); err != nil {
			t.Fatal(err)
		}
		return s.fsm.State().TimeMS() >= start.Add(day-time.Minute).UnixMilli()
	})
	if off := time.Duration(s.ClusterStatus(context.Background(), false).ClockAheadMs) * time.Millisecond; off.Round(time.Minute) != -day {
		t.Errorf("ClusterStatus() reports that the server's clock is %s ahead, want %s", off, -day)
	}
}
