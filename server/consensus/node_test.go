package consensus

import (
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"llmos/server/autopilot"
)

// TestLeadershipCheckIgnoresStaleHeartbeatResponses delivers the response to a heartbeat that was
// sent before the quorum check began. Such a response does not prove current leadership.
func TestLeadershipCheckIgnoresStaleHeartbeatResponses(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := &Node{id: "a", Transport: newTransport(transportConfig{Listener: l}, hclog.NewNullLogger(), func(uint64) bool { return true })}
	defer n.Transport.Close()
	members := []autopilot.Member{{ID: "a", Voter: true}, {ID: "b", Voter: true}, {ID: "c", Voter: true}, {ID: "d"}}
	sent := time.Now()
	sentAt := sent.Add(time.Millisecond)
	n.Transport.heartbeats.recordResponse("b", sent, true)
	if n.quorumAckedSince(members, sentAt) {
		t.Error("quorumAckedSince() = true with only a response to an earlier heartbeat, want false")
	}
	n.Transport.heartbeats.recordResponse("d", sentAt, true)
	n.Transport.heartbeats.recordResponse("c", sentAt, false)
	if n.quorumAckedSince(members, sentAt) {
		t.Error("quorumAckedSince() = true with only a non-voter's response and a rejection, want false")
	}
	n.Transport.heartbeats.recordResponse("c", sentAt, true)
	n.Transport.heartbeats.recordResponse("c", sent, true) // An older response arrives late on another connection.
	if !n.quorumAckedSince(members, sentAt) || !n.quorumAckedSince(members[:1], sentAt) {
		t.Error("quorumAckedSince() = false with responses from a majority, want true")
	}
}
