package consensus

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

// Timing for failover after the leader's process exits.
const (
	leaderProbeTimeout  = time.Second            // for one connection attempt to the leader
	leaderProbeInterval = 10 * time.Millisecond  // between attempts; a process takes a moment to exit
	maxLeaderProbes     = 20                     // attempts before giving up on fast failover
	campaignStagger     = 250 * time.Millisecond // delay per preceding candidate; enough for two servers to persist a vote
)

// fastFailover makes a follower start an election as soon as the leader's process exits, instead of
// after HeartbeatTimeout. An exit is detected when the leader's connections close and its address
// then refuses connections. A failed host, a hung process and a network partition produce no such
// signal and are left to Raft's timeouts.
//
// An early election is safe. Raft allows elections at any time, and a server with an outdated log
// still gets no votes.
type fastFailover struct {
	raft      *raft.Raft
	transport *Transport
	probing   atomic.Bool
}

// enableFastFailover starts watching for the exit of r's leader.
func (t *Transport) enableFastFailover(r *raft.Raft) {
	t.stream.failover.Store(&fastFailover{raft: r, transport: t})
}

// handleDisconnect is called when a connection from server closes. If server is the leader and its
// process has exited, handleDisconnect starts an election. A server that is replaying its log passes
// its turn to a better candidate, so there is still only one candidate at a time.
func (f *fastFailover) handleDisconnect(server string) {
	if !f.isFollowerOf(server) || !f.probing.CompareAndSwap(false, true) {
		return
	}
	defer f.probing.Store(false)
	ctx, start, term := f.transport.stream.running, time.Now(), f.raft.CurrentTerm()
	voters := f.campaignOrder(server)
	before, isVoter := slices.BinarySearch(voters, f.transport.stream.addrs.self)
	if !isVoter || !f.refusesConnections(ctx, server) || ctxtime.Sleep(ctx, time.Duration(before)*campaignStagger) != nil {
		return
	}
	others := slices.Delete(voters, before, before+1)
	better := f.transport.candidacy.findBetterCandidate(ctx, others)
	leaderless := f.isFollowerOf(server) && f.raft.CurrentTerm() == term && f.raft.LastContact().Before(start.Add(leaderProbeInterval))
	if !leaderless {
		return
	}
	if better == "" {
		f.transport.Gate.Campaign()
		return
	}
	f.requestCampaign(better)
}

// requestCampaign makes another voter start an election, with the RPC of a leadership transfer. If the
// RPC fails, the next voter's turn or Raft's timeouts start the election.
func (f *fastFailover) requestCampaign(voter string) {
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	_ = f.transport.TimeoutNow(raft.ServerID(voter), "", request, &raft.TimeoutNowResponse{}) // the transport resolves the address
}

func (f *fastFailover) isFollowerOf(leader string) bool {
	_, id := f.raft.LeaderWithID()
	return string(id) == leader && f.raft.State() == raft.Follower
}

// refusesConnections reports whether the server's address refuses connections.
func (f *fastFailover) refusesConnections(ctx context.Context, server string) bool {
	addr, err := f.transport.stream.addrs.ServerAddr(raft.ServerID(server))
	if err != nil {
		return false
	}
	for range maxLeaderProbes {
		conn, err := f.transport.stream.Dial(addr, leaderProbeTimeout)
		if err == nil {
			_ = conn.Close()
			return false
		}
		if errors.Is(err, syscall.ECONNREFUSED) {
			return true
		}
		if !f.isFollowerOf(server) || ctxtime.Sleep(ctx, leaderProbeInterval) != nil {
			return false
		}
	}
	return false
}

// campaignOrder returns the voters other than leader, in the order in which they campaign.
// Campaigns are staggered because simultaneous candidates would split the vote.
func (f *fastFailover) campaignOrder(leader string) []string {
	configuration := f.raft.GetConfiguration()
	if configuration.Error() != nil {
		return nil
	}
	var candidates []string
	for _, v := range configuration.Configuration().Servers {
		if v.Suffrage == raft.Voter && string(v.ID) != leader {
			candidates = append(candidates, string(v.ID))
		}
	}
	slices.Sort(candidates)
	return candidates
}

// Accept returns the next connection from another server, wrapped to detect when the peer
// disconnects.
func (s *streamLayer) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	peer := s.peerID(conn)
	if peer == "" {
		return conn, nil
	}
	return &inboundConn{Conn: conn, onDisconnect: func() {
		if failover := s.failover.Load(); failover != nil && s.running.Err() == nil {
			go failover.handleDisconnect(peer)
		}
	}}, nil
}

// peerServerID returns the member ID of the connection's peer, or "" if unknown.
func peerServerID(conn net.Conn) string {
	if c, ok := conn.(*transport.Conn); ok {
		if id, known := c.Peer(); known {
			return id.MemberID
		}
	}
	return ""
}

// inboundConn is a connection opened by another server.
type inboundConn struct {
	net.Conn
	notified     atomic.Bool
	onDisconnect func()
}

// Read calls onDisconnect after the first read error that is not caused by a local Close.
func (c *inboundConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && !errors.Is(err, net.ErrClosed) && !c.notified.Swap(true) {
		c.onDisconnect()
	}
	return n, err
}
