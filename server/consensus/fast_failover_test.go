package consensus

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// neverTimeout is a Raft timeout that never fires during a test, so that only fast failover can
// trigger an election.
const neverTimeout = time.Hour

// identifiedConn is a connection whose first line identifies the dialer, in place of a TLS
// certificate.
type identifiedConn struct {
	net.Conn
	in   *bufio.Reader
	from string
}

func (n *identifiedConn) Read(b []byte) (int, error) { return n.in.Read(b) }

type identifyingListener struct{ net.Listener }

func (n identifyingListener) Accept() (net.Conn, error) {
	conn, err := n.Listener.Accept()
	if err != nil {
		return nil, err
	}
	in := bufio.NewReader(conn)
	from, _ := in.ReadString('\n')
	return &identifiedConn{Conn: conn, in: in, from: from[:max(0, len(from)-1)]}, nil
}

// signalingFSM is a state machine that signals each applied entry on its channel.
type signalingFSM chan struct{}

func (f signalingFSM) Apply(*raft.Log) any               { f <- struct{}{}; return nil }
func (signalingFSM) Snapshot() (raft.FSMSnapshot, error) { return nil, raft.ErrNothingNewToSnapshot }
func (signalingFSM) Restore(io.ReadCloser) error         { return nil }

// testPeer is one server of a three-server Raft cluster.
type testPeer struct {
	id        string
	l         net.Listener
	transport *Transport
	raft      *raft.Raft
	applied   signalingFSM
}

// startThreePeers starts a cluster in which each server reports the given applied index.
func startThreePeers(t *testing.T, applied map[string]uint64) []*testPeer {
	t.Helper()
	peers := []*testPeer{{id: "s-1"}, {id: "s-2"}, {id: "s-3"}}
	addrs, all := map[string]string{}, raft.Configuration{}
	for _, p := range peers {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		p.l, addrs[p.id] = l, l.Addr().String()
		all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(p.id), Address: raft.ServerAddress(addrs[p.id])})
	}
	for _, p := range peers {
		logger := hclog.NewNullLogger()
		p.transport = newTransport(transportConfig{WaitDurable: func(uint64) error { return nil }, ServerID: p.id, Listener: identifyingListener{p.l}, Advertise: addrs[p.id],
			Candidacy: newTestCandidacy(p.id, applied),
			Dial: func(ctx context.Context, addr, _ string) (net.Conn, error) {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
				if err == nil {
					_, err = fmt.Fprintln(conn, p.id)
				}
				return conn, err
			},
			Locate: func(id string) (string, bool) { addr, ok := addrs[id]; return addr, ok }}, logger, func(uint64) bool { return false })
		p.transport.stream.peerID = func(c net.Conn) string { return c.(*identifiedConn).from }
		p.transport.Gate.AllowAll()
		conf := raft.DefaultConfig()
		conf.LocalID, conf.Logger = raft.ServerID(p.id), logger
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = neverTimeout, neverTimeout, neverTimeout
		store := raft.NewInmemStore()
		if err := raft.BootstrapCluster(conf, store, store, raft.NewInmemSnapshotStore(), p.transport, all); err != nil {
			t.Fatal(err)
		}
		p.applied = make(signalingFSM, 1)
		r, err := raft.NewRaft(conf, p.applied, store, store, raft.NewInmemSnapshotStore(), p.transport)
		if err != nil {
			t.Fatal(err)
		}
		p.raft = r
		p.transport.enableFastFailover(r)
		t.Cleanup(func() { p.simulateExit() })
	}
	return peers
}

// simulateExit simulates the exit of the peer's process by closing its listener and connections.
func (p *testPeer) simulateExit() {
	_ = p.l.Close()
	p.transport.abortCalls()
	_ = p.transport.Close()
	_ = p.raft.Shutdown().Error()
}

// TestClosedLeaderConnectionsTriggerFastFailover disables Raft's timeouts, so that only the closing
// of the leader's connections can cause the next election.
func TestClosedLeaderConnectionsTriggerFastFailover(t *testing.T) {
	for _, c := range []struct {
		name    string
		applied map[string]uint64
		want    string
	}{
		{"no server replays", map[string]uint64{"s-2": testLogLength - 1, "s-3": testLogLength}, "s-2"},
		{"the first candidate replays", map[string]uint64{"s-2": 100, "s-3": testLogLength}, "s-3"},
		{"all servers replay", map[string]uint64{"s-2": 100, "s-3": 500}, "s-3"},
		{"all servers replay the same entry", map[string]uint64{"s-2": 100, "s-3": 100}, "s-2"},
		{"the status request fails", map[string]uint64{"s-2": 100}, "s-2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := failOver(t, startThreePeers(t, c.applied)); got != c.want {
				t.Errorf("the new leader is %s, want %s", got, c.want)
			}
		})
	}
}

// failOver elects and terminates the first peer, and returns the ID of the next leader.
func failOver(t *testing.T, peers []*testPeer) string {
	t.Helper()
	first, second, third := peers[0], peers[1], peers[2]
	first.transport.Gate.Campaign()
	<-first.raft.LeaderCh()
	if err := first.raft.Apply(nil, 0).Error(); err != nil {
		t.Fatal(err)
	}
	<-second.applied
	<-third.applied

	// Disable the third peer's own turn, so that only the second peer can cause an election.
	failover := third.transport.stream.failover.Swap(nil)
	if failover.refusesConnections(t.Context(), first.id) {
		t.Error("refusesConnections() = true for a listening leader, want false")
	}
	if got, want := failover.campaignOrder(first.id), []string{second.id, third.id}; !slices.Equal(got, want) {
		t.Errorf("campaignOrder() = %v, want %v", got, want)
	}

	term := second.raft.CurrentTerm()
	first.simulateExit()
	var leader *testPeer
	select {
	case <-second.raft.LeaderCh():
		leader = second
	case <-third.raft.LeaderCh():
		leader = third
	}
	if got := leader.raft.CurrentTerm(); got != term+1 {
		t.Errorf("the term went from %d to %d, want one election", term, got)
	}
	return leader.id
}
