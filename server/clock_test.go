package server

import (
	"context"
	"testing"
	"time"
)

// TestServerWithSkewedClockUsesMajorityTime uses a server whose clock is a day behind two other members. The
// server must timestamp entries with the majority's time and report the skew in its status.
func TestServerWithSkewedClockUsesMajorityTime(t *testing.T) {
	s := alone(t)
	const day = 24 * time.Hour
	for start := time.Now(); s.fsm.State().TimeMS() < start.Add(day-time.Minute).UnixMilli(); {
		for _, other := range []string{"s-2", "n-1"} {
			s.clock.RecordPeerTime(other, time.Now().Add(day).UnixMilli())
		}
		if _, err := s.Propose(context.Background(), job("dated")); err != nil {
			t.Fatal(err)
		}
		if time.Since(start) > time.Minute {
			t.Fatal("entries are still dated by this server's clock alone")
		}
	}
	if off := time.Duration(s.ClusterStatus(context.Background(), false).ClockAheadMs) * time.Millisecond; off.Round(time.Minute) != -day {
		t.Errorf("the status says that this server's clock is %s ahead", off)
	}
}
