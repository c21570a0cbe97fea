package gossip_test

import (
	"slices"
	"testing"
	"time"

	"llmos/transport/gossip"
)

// A restarted member may find queued packets about its previous instance. If memberlist reads such
// a packet before it has registered the local member, it considers that member dead, and the
// member's next update crashes the process.
func TestRestartToleratesQueuedPacketsAboutOldInstance(t *testing.T) {
	authority := newCA(t, cluster)
	cfg, closePort := configure(t, authority, server, "s-1")
	former, other := start(t, cfg, closePort), newPeer(t, authority, server, "s-2")
	if _, err := former.Join([]string{other.addr}); err != nil {
		t.Fatal(err)
	}
	rumours := overhear(t, former, other)
	if err := former.Close(); err != nil {
		t.Fatal(err)
	}
	to := cfg.Port.PacketConn().LocalAddr()
	for life := range 500 {
		for _, packet := range rumours {
			if _, err := other.port.PacketConn().WriteTo(packet, to); err != nil {
				t.Fatal(err)
			}
		}
		g, err := gossip.Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		alive := g.CountsItself()
		if err := g.Close(); err != nil || !alive {
			t.Fatalf("start %d: alive in its own list: %t; close: %v", life, alive, err)
		}
	}
}

// overhear stops the listener's gossip, and returns the packets in which the speaker then announces
// a metadata change to it.
func overhear(t *testing.T, speaker, listener *peer) (packets [][]byte) {
	t.Helper()
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	const mark = "a name long enough that no probe is as large as the packet that carries it, which is how it is found"
	_ = speaker.UpdateMeta(gossip.Meta{Role: server, Name: mark}, time.Nanosecond) // The update is sent even though the wait times out.
	socket, buf := listener.port.PacketConn(), make([]byte, 2048)
	if err := socket.SetReadDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	for {
		n, _, err := socket.ReadFrom(buf)
		if err != nil {
			t.Fatal(err)
		}
		if packets = append(packets, slices.Clone(buf[:n])); n > 2*len(mark) {
			return packets
		}
	}
}
