package content

import (
	"context"
	"slices"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// This file keeps the connections on which the node reads single chunks from other nodes.

const (
	// maxConnsPerPeer is half of what a node accepts from one peer. The rest is left for fetches.
	maxConnsPerPeer = 8
	// peerIdleTimeout is short, because a node serves few connections, and a whole gang may read from it.
	peerIdleTimeout = time.Second
)

// PeerConn reads one content from one node. *swarm.Reader implements it.
type PeerConn interface {
	Manifest(context.Context) (*chunk.Manifest, error)
	ReadChunk(ctx context.Context, m *chunk.Manifest, i int) ([]byte, error)
	Close() error
}

// peerPool is safe for concurrent use.
type peerPool struct {
	dial func(context.Context, swarm.Source, *pb.SignedTicket) (PeerConn, error)

	mu    sync.Mutex
	peers map[string]*peerState // by node ID
}

type peerState struct {
	busy chan struct{} // semaphore
	// Guarded by peerPool.mu:
	idle     []*idleConn // oldest first
	failedAt time.Time
}

type idleConn struct {
	PeerConn
	digest chunk.Digest
	expiry *time.Timer
}

func (p *peerPool) peer(nodeID string) *peerState {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers == nil {
		p.peers = map[string]*peerState{}
	}
	if p.peers[nodeID] == nil {
		p.peers[nodeID] = &peerState{busy: make(chan struct{}, maxConnsPerPeer)}
	}
	return p.peers[nodeID]
}

// use calls fn with a connection on which source serves the content d.
func (p *peerPool) use(ctx context.Context, source swarm.Source, d chunk.Digest, ticket *pb.SignedTicket, fn func(PeerConn) error) (err error) {
	peer := p.peer(source.NodeID)
	select {
	case peer.busy <- struct{}{}:
		defer func() { <-peer.busy }()
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() {
		if err != nil && ctx.Err() == nil {
			p.mu.Lock()
			defer p.mu.Unlock()
			peer.failedAt = time.Now()
		}
	}()
	conn := p.takeIdle(peer, d)
	if conn == nil {
		if conn, err = p.dial(ctx, source, ticket); err != nil {
			return err
		}
	}
	if err := fn(conn); err != nil || ctx.Err() != nil {
		_ = conn.Close()
		return err
	}
	p.putIdle(peer, d, conn)
	return nil
}

// takeIdle returns an idle connection for d. If there is none, it makes room for a new connection.
func (p *peerPool) takeIdle(peer *peerState, d chunk.Digest) PeerConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, c := range slices.Backward(peer.idle) {
		if c.digest == d {
			c.expiry.Stop()
			peer.idle = slices.Delete(peer.idle, i, i+1)
			return c.PeerConn
		}
	}
	for len(peer.idle) > 0 && len(peer.idle)+len(peer.busy) > maxConnsPerPeer {
		peer.idle[0].expiry.Stop()
		_ = peer.idle[0].Close()
		peer.idle = slices.Delete(peer.idle, 0, 1)
	}
	return nil
}

func (p *peerPool) putIdle(peer *peerState, d chunk.Digest, conn PeerConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := &idleConn{PeerConn: conn, digest: d}
	c.expiry = time.AfterFunc(peerIdleTimeout, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if at := slices.Index(peer.idle, c); at >= 0 {
			_ = c.Close()
			peer.idle = slices.Delete(peer.idle, at, at+1)
		}
	})
	peer.idle = append(peer.idle, c)
}

// sortByHealth moves the sources that have failed most recently to the end.
func (p *peerPool) sortByHealth(sources []swarm.Source) {
	p.mu.Lock()
	defer p.mu.Unlock()
	failedAt := func(s swarm.Source) time.Time {
		if peer := p.peers[s.NodeID]; peer != nil {
			return peer.failedAt
		}
		return time.Time{}
	}
	slices.SortStableFunc(sources, func(a, b swarm.Source) int { return failedAt(a).Compare(failedAt(b)) })
}

// forgetIdle drops the state of the peers that have no connection and have not failed since before.
func (p *peerPool) forgetIdle(before time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, peer := range p.peers {
		if len(peer.idle)+len(peer.busy) == 0 && peer.failedAt.Before(before) {
			delete(p.peers, id)
		}
	}
}
