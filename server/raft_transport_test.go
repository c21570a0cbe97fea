package server

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// TestRaftTransportVerifiesPeerServerID simulates a server that has taken over another server's
// address. Its responses must not count as responses of the intended server.
func TestRaftTransportVerifiesPeerServerID(t *testing.T) {
	s := alone(t)
	s.members.mu.Lock()
	s.members.gossipAddrs["s-000000000001"] = s.addr // That server is gone, and this server now has its address.
	s.members.mu.Unlock()
	var resp raft.RequestVoteResponse
	ask := &raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(s.ServerID()), Addr: []byte(s.addr)},
		Term: 1, LeadershipTransfer: true}
	err := s.raft.Transport.RequestVote("s-000000000001", raft.ServerAddress(s.addr), ask, &resp)
	if err == nil || !strings.Contains(err.Error(), "expected member s-000000000001") {
		t.Fatalf("another server answered in its place: %+v, %v", resp, err)
	}
	if err := s.raft.Transport.RequestVote("s-000000000002", raft.ServerAddress(s.addr), ask, &resp); err == nil {
		t.Fatalf("a server that nobody knows answered: %+v", resp)
	}
	if got := string(s.raft.Transport.EncodePeer(raft.ServerID(s.ServerID()), "x")); got != s.addr {
		t.Errorf("the others are told that this server is at %q, not %q", got, s.addr)
	}
}
