package server

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// TestRaftTransportVerifiesPeerServerID simulates a server that has taken over another server's
// address. Its responses must not count as responses of the intended server.
func TestRaftTransportVerifiesPeerServerID(t *testing.T) {
	s := startSingleServer(t)
	s.members.mu.Lock()
	s.members.gossipAddrs["s-000000000001"] = s.addr // That server is gone, and this server now has its address.
	s.members.mu.Unlock()
	var resp raft.RequestVoteResponse
	req := &raft.RequestVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(s.ServerID()), Addr: []byte(s.addr)},
		Term: 1, LeadershipTransfer: true}
	err := s.raft.Transport.RequestVote("s-000000000001", raft.ServerAddress(s.addr), req, &resp)
	if err == nil || !strings.Contains(err.Error(), "expected member s-000000000001") {
		t.Fatalf("RequestVote() to the wrong server ID = %+v, %v, want an \"expected member\" error", resp, err)
	}
	if err := s.raft.Transport.RequestVote("s-000000000002", raft.ServerAddress(s.addr), req, &resp); err == nil {
		t.Fatalf("RequestVote() to an unknown server ID returned %+v, want an error", resp)
	}
	if got := string(s.raft.Transport.EncodePeer(raft.ServerID(s.ServerID()), "x")); got != s.addr {
		t.Errorf("EncodePeer() = %q, want the server's own address %q", got, s.addr)
	}
}
