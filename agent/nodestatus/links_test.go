package nodestatus

import (
	"fmt"
	"testing"
	"time"

	"llmos/transport/gossip"
	"llmos/transport/swarm"
)

// TestBandwidthFromRealTransfersOverridesProbedBandwidth checks that a rate measured from a real transfer
// overrides a probed rate, that transfers from several sources are ignored, and that the peer with
// the oldest measurement is probed first.
func TestBandwidthFromRealTransfersOverridesProbedBandwidth(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	l := NewLinkRates(func() time.Time { return now })
	l.recordRate("n-a", 100e6, true)
	l.observeTransfers([]swarm.Progress{{Sources: []string{"n-a"}, Moved: 100 << 20, Wire: 50 << 20, Rate: 400e6}, {Sources: []string{"n-b", "n-c"}, Moved: 100 << 20, Wire: 100 << 20, Rate: 1e9},
		{Sources: []string{"n-d"}, Moved: 100, Wire: 100, Rate: 1e9}, {Sources: []string{"n-e"}, Moved: 100 << 20, Wire: 100 << 20, Rate: 1e9, Background: true}})
	if got := l.List(); len(got) != 1 || got[0].BytesPerS != 200e6 || got[0].Probed {
		t.Errorf("List() = %v, want 1 link at 200 MB/s from a real transfer", got)
	}
	peers := []gossip.Member{{ID: "n-a"}, {ID: "n-b"}}
	if next, ok := l.nextPeerToProbe(peers); !ok || next.ID != "n-b" {
		t.Errorf("nextPeerToProbe() = %v, want the unmeasured peer n-b", next.ID)
	}
	l.recordRate("n-b", 1e6, true)
	if next, ok := l.nextPeerToProbe(peers[:1]); ok {
		t.Errorf("nextPeerToProbe() = %s right after a transfer with that peer, want no peer", next.ID)
	}
	now = now.Add(2 * transferSampleTTL)
	if next, ok := l.nextPeerToProbe(peers); !ok || next.ID != "n-a" && next.ID != "n-b" {
		t.Errorf("nextPeerToProbe() after the measurements aged = %q, want n-a or n-b", next.ID)
	}
	for i := range 2 * maxTrackedLinks {
		now = now.Add(time.Second)
		l.recordRate(fmt.Sprint(i), 1e6, true)
	}
	if got := l.List(); len(got) != maxTrackedLinks {
		t.Errorf("List() has %d links, want %d", len(got), maxTrackedLinks)
	}
}
