package swarm

import (
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// TestConnectionsFromOnePeerShareRateLimit checks that all connections from one member share a rate limit, and
// that each member has its own limit.
func TestConnectionsFromOnePeerShareRateLimit(t *testing.T) {
	s := New(Config{PeerBytesPerSecond: 5e6})
	peer := func(id string) transport.Identity {
		return transport.Identity{ClusterID: "c", Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id}
	}
	first, leave, err := s.admitPeer(peer("n-a"))
	if err != nil || first.Limit() != 5e6 {
		t.Fatal(first, err)
	}
	second, leaveToo, err := s.admitPeer(peer("n-a"))
	if err != nil || second != first {
		t.Errorf("another connection has a limit of its own (%v)", err)
	}
	other, leaveOther, err := s.admitPeer(peer("n-b"))
	if err != nil || other == first {
		t.Errorf("another member shares the limit (%v)", err)
	}
	leave()
	leaveToo()
	leaveOther()
	if len(s.peers) != 0 || s.numUploads != 0 {
		t.Errorf("%d members and %d connections are left", len(s.peers), s.numUploads)
	}
}
