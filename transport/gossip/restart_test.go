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
	authority := newCA(t, testClusterID)
	cfg, closePort := newMemberConfig(t, authority, serverRole, "s-1")
	former, other := startMember(t, cfg, closePort), startNewMember(t, authority, serverRole, "s-2")
	if _, err := former.Join([]string{other.addr}); err != nil {
		t.Fatal(err)
	}
	stalePackets := captureMetaUpdatePackets(t, former, other)
	if err := former.Close(); err != nil {
		t.Fatal(err)
	}
	to := cfg.Port.PacketConn().LocalAddr()
	for restart := range 500 {
		for _, packet := range stalePackets {
			if _, err := other.port.PacketConn().WriteTo(packet, to); err != nil {
				t.Fatal(err)
			}
		}
		g, err := gossip.Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		alive := g.ListsSelfAsAlive()
		if err := g.Close(); err != nil || !alive {
			t.Fatalf("restart %d: the member lists itself as alive = %t and Close() = %v, want true and nil", restart, alive, err)
		}
	}
}

// captureMetaUpdatePackets stops the receiver's gossip, and returns the packets in which the sender
// then announces a metadata change to it.
func captureMetaUpdatePackets(t *testing.T, sender, receiver *testMember) (packets [][]byte) {
	t.Helper()
	if err := receiver.Close(); err != nil {
		t.Fatal(err)
	}
	const mark = "a name long enough that no probe is as large as the packet that carries it, which is how it is found"
	_ = sender.UpdateMeta(gossip.Meta{Role: serverRole, Name: mark}, time.Nanosecond) // The update is sent even though the wait times out.
	socket, buf := receiver.port.PacketConn(), make([]byte, 2048)
	if err := socket.SetReadDeadline(time.Now().Add(operationTimeout)); err != nil {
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
