package swarm

import (
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// TestConnectionsFromOnePeerShareRateLimit checks that all connections from one member share a rate
// limit, and that each member has its own limit.
func TestConnectionsFromOnePeerShareRateLimit(t *testing.T) {
	s := New(Config{PeerBytesPerSecond: 5e6})
	peer := func(id string) transport.Identity {
		return transport.Identity{ClusterID: "c", Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id}
	}
	first, leave, err := s.admitPeer(peer("n-a"))
	if err != nil || first.Limit() != 5e6 {
		t.Fatalf("admitPeer() = %v, %v, want a rate limit of 5e6", first, err)
	}
	second, leaveToo, err := s.admitPeer(peer("n-a"))
	if err != nil || second != first {
		t.Errorf("admitPeer() for a second connection returned another limiter or the error %v, want the member's shared limiter", err)
	}
	other, leaveOther, err := s.admitPeer(peer("n-b"))
	if err != nil || other == first {
		t.Errorf("admitPeer() for another member returned the same limiter or the error %v, want a separate limiter", err)
	}
	leave()
	leaveToo()
	leaveOther()
	if len(s.peers) != 0 || s.numUploads != 0 {
		t.Errorf("the swarm tracks %d members and %d connections after all left, want 0 and 0", len(s.peers), s.numUploads)
	}
}
