package consensus

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"llmos/server/archive"
	"llmos/server/raftrecovery"
)

// Transport is the Raft transport over the llmos-raft listener of the server's port. Methods that
// Transport does not override come from raft.NetworkTransport.
//
// Transport disables the heartbeat fast path, because heartbeats handled outside the main loop race
// with the loop and can make logs diverge (hashicorp/raft#695). Heartbeats arrive on the consumer
// channel like other RPCs and so queue behind disk writes. The default timeouts allow for this
// delay.
type Transport struct {
	*raft.NetworkTransport
	stream      *streamLayer
	candidacy   *candidacy
	heartbeats  *heartbeatTracker
	Gate        *raftrecovery.ElectionGate // restricts this server's part in elections
	archive     *archive.Archive           // sent together with snapshots
	dir         string                     // directory for temporary exports of the archive
	waitDurable func(index uint64) error
}

// waitEntriesDurable blocks until the entries in call are durable on this server's disk. Raft must
// not receive a follower's response earlier; see raftstore.LogStore.EnableAsyncLeaderWrites.
func (t *Transport) waitEntriesDurable(call *raft.AppendEntriesRequest) error {
	if n := len(call.Entries); n > 0 {
		return t.waitDurable(call.Entries[n-1].Index)
	}
	return nil
}

// SetHeartbeatHandler ignores the handler, as raft.Transport permits. See Transport for the reason.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

var (
	_ raft.Transport   = (*Transport)(nil)
	_ raft.WithPreVote = (*Transport)(nil)
	_ raft.WithClose   = (*Transport)(nil)
)

// Consumer returns the incoming RPCs, except for those that the election gate rejects.
func (t *Transport) Consumer() <-chan raft.RPC { return t.Gate.Consumer(t.NetworkTransport.Consumer()) }

// RequestPreVote sends a pre-vote request. While the election gate forbids campaigning, or
// this server yields to the voter, it sends nothing and leaves resp as a rejection.
func (t *Transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if !t.Gate.CanCampaign() || t.candidacy.skipsPreVote(t.stream.running, string(id), args.Term) {
		return nil
	}
	return t.NetworkTransport.RequestPreVote(id, addr, args, resp)
}

// RequestVote sends a vote request, subject to the election gate like RequestPreVote.
func (t *Transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if !t.Gate.CanCampaign() {
		return nil
	}
	return t.NetworkTransport.RequestVote(id, addr, args, resp)
}

// Close closes the transport.
func (t *Transport) Close() error {
	t.Gate.Close()
	t.stream.stop()
	return t.NetworkTransport.Close()
}

// transportConfig configures a Transport.
type transportConfig struct {
	ServerID    string
	Advertise   string
	Listener    net.Listener
	Dial        func(ctx context.Context, addr, id string) (net.Conn, error) // must verify that the peer has the given ID
	Locate      func(id string) (addr string, ok bool)                       // returns the latest known address of a server
	Archive     *archive.Archive                                             // sent together with snapshots
	Dir         string                                                       // directory for temporary exports of the archive
	WaitDurable func(index uint64) error                                     // blocks until the local log is durable up to index
	Candidacy   *candidacy
}

// Limits for Raft connections.
const (
	maxRaftConns  = 4                // pooled connections to each server
	raftIOTimeout = 10 * time.Second // for one RPC; scaled up for large snapshots
)

// newTransport returns a Transport. isLeader reports whether this server is the leader in a term.
func newTransport(c transportConfig, logger hclog.Logger, isLeader func(term uint64) bool) *Transport {
	known := addressProvider{self: c.ServerID, addr: c.Advertise, locate: c.Locate}
	stream := &streamLayer{Listener: c.Listener, advertise: c.Advertise, dial: c.Dial, addrs: known, peerID: peerServerID, open: map[*outboundConn]struct{}{}}
	stream.running, stream.stop = context.WithCancel(context.Background())
	shouldHold := func(id string, term uint64) bool {
		_, known := c.Locate(id)
		return known && isLeader(term)
	}
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: known,
		Logger:                logger,
		Stream:                stream,
		MaxPool:               maxRaftConns,
		Timeout:               raftIOTimeout,
	})
	return &Transport{
		NetworkTransport: network,
		stream:           stream,
		candidacy:        c.Candidacy,
		heartbeats:       newHeartbeatTracker(shouldHold),
		Gate:             raftrecovery.NewElectionGate(),
		archive:          c.Archive,
		dir:              c.Dir,
		waitDurable:      c.WaitDurable,
	}
}

// abortCalls makes all current and future outgoing RPCs fail. Otherwise an RPC to an unresponsive
// server would delay Raft's shutdown by raftIOTimeout.
func (t *Transport) abortCalls() {
	t.heartbeats.stop()
	t.stream.abortConns()
}

// addressProvider resolves a server ID to the latest known address, which may be newer than the
// address in the Raft configuration. Otherwise, if a majority of servers changed addresses, the new
// addresses could never be committed. The resolved address includes the server ID, for
// streamLayer.Dial.
type addressProvider struct {
	self, addr string
	locate     func(id string) (string, bool)
}

// ServerAddr returns ID@host:port for another server. For this server it returns host:port, because
// Raft uses that address only to advertise it.
func (p addressProvider) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if string(id) == p.self {
		return raft.ServerAddress(p.addr), nil
	}
	if addr, ok := p.locate(string(id)); ok {
		return raft.ServerAddress(string(id) + idAddrSeparator + addr), nil
	}
	return "", fmt.Errorf("the address of server %s is unknown", id)
}

// idAddrSeparator separates the ID from the address. Neither part can contain the separator.
const idAddrSeparator = "@"

// streamLayer implements raft.StreamLayer with mutual TLS. Both ends must have the server role.
type streamLayer struct {
	net.Listener
	advertise string
	dial      func(ctx context.Context, addr, id string) (net.Conn, error)
	addrs     addressProvider
	peerID    func(net.Conn) string // returns the ID of an inbound connection's peer, or "" if unknown
	failover  atomic.Pointer[fastFailover]

	running context.Context // canceled by stop
	stop    context.CancelFunc

	mu      sync.Mutex
	aborted bool
	open    map[*outboundConn]struct{} // open outbound connections
}

// Addr returns this server's advertised address.
func (s *streamLayer) Addr() net.Addr { return advertisedAddr(s.advertise) }

// Dial connects to an address of the form ID@host:port and verifies the peer's ID. The address may
// have been reassigned to another server. Without the check, Raft could count that server's vote or
// acknowledgment twice.
func (s *streamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	id, addr, ok := strings.Cut(string(to), idAddrSeparator)
	if !ok {
		return nil, fmt.Errorf("no known server has the address %s", to)
	}
	ctx, cancel := context.WithTimeout(s.running, timeout)
	defer cancel()
	conn, err := s.dial(ctx, addr, id)
	if err != nil {
		return nil, err
	}
	c := &outboundConn{Conn: conn, stream: s}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.aborted {
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	s.open[c] = struct{}{}
	return c, nil
}

func (s *streamLayer) abortConns() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.aborted = true
	s.stop() // also cancels dials in progress
	for c := range s.open {
		_ = c.SetDeadline(time.Unix(1, 0)) // Raft closes the connection; Close could block on TLS here
	}
}

// outboundConn is a dialed connection that abortConns can interrupt.
type outboundConn struct {
	net.Conn
	stream *streamLayer
}

// Close closes the connection and removes it from the streamLayer.
func (c *outboundConn) Close() error {
	c.stream.mu.Lock()
	delete(c.stream.open, c)
	c.stream.mu.Unlock()
	return c.Conn.Close()
}

type advertisedAddr string

// Network implements net.Addr.
func (advertisedAddr) Network() string { return "tcp" }

// String returns the address as host:port.
func (a advertisedAddr) String() string { return string(a) }
