package hosthub

import (
	"net"
	"testing"
	"time"

	"llmos/transport/collective"
)

func TestJoinTimeoutFollowsPatience(t *testing.T) {
	for patience, want := range map[time.Duration]time.Duration{time.Second: time.Minute, time.Hour: time.Hour} {
		h := &hub{cfg: config{Group: collective.Config{Stall: patience}}}
		if got := h.joinTimeout(); got != want {
			t.Errorf("joinTimeout() with a patience of %v = %v, want %v", patience, got, want)
		}
	}
}

// TestHubStopsWhenRankExitsDuringJoin checks that a hub does not outlive its rank while the hub
// waits for a late rank.
func TestHubStopsWhenRankExitsDuringJoin(t *testing.T) {
	for name, hosts := range map[string][][]int{"late local rank": {{0, 1}}, "late host": {{0}, {1}}} {
		t.Run(name, func(t *testing.T) {
			c := newHostLayout(t, hosts...).rankConfig(0, 0)
			h, err := Listen(c)
			if err != nil {
				t.Fatal(err)
			}
			ended := make(chan error, 1)
			go func() { ended <- h.Serve(t.Context()) }()
			conn, err := net.DialUnix("unixpacket", nil, h.listener.Addr().(*net.UnixAddr))
			if err != nil {
				t.Fatal(err)
			}
			if err := clientHandshake(conn, c.Group.Key, 0); err != nil {
				t.Fatal(err)
			}
			_ = conn.Close()
			want := "rank 0 of job train-1 (epoch 3) closed its connection during collective 0"
			if err := <-ended; err == nil || err.Error() != want {
				t.Errorf("Serve() returned %v, want %q", err, want)
			}
		})
	}
}
