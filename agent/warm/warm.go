// Package warm keeps a connection to each server that does not lead, in a large cluster. When the leader is lost, all agents come
// to the next one at a time, and their TLS handshakes were most of its work then. These are made beforehand, spread over minutes.
//
// Nothing is said on such a connection until a session takes it. Package agent calls this, and so do measurements with agents of their own.
package warm

import (
	"bytes"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

const (
	// NodesLeast is the cluster from which on it pays: fewer are back within two seconds as it is, and a new connection is never
	// one that the network has forgotten.
	NodesLeast  = 500
	pauseEach   = 3 * time.Millisecond // for each node: longer than all take to come back
	pauseLeast  = 5 * time.Second
	connectTime = 5 * time.Second
	serversMost = 8
)

// Conns are one agent's connections for sessions. Safe for concurrent use.
type Conns struct {
	Dial  func(addr string) (*grpc.ClientConn, error)
	Shown func() []byte // the certificates that a new connection would show

	mu   sync.Mutex
	kept map[string]conn
}

type conn struct {
	*grpc.ClientConn
	shown []byte
}

// Take gives a connection to a server, which the caller closes: the one that was kept, if it stands, or a new one.
func (c *Conns) Take(addr string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	c.prune()
	old, kept := c.kept[addr]
	delete(c.kept, addr)
	c.mu.Unlock()
	if kept {
		return old.ClientConn, nil
	}
	return c.Dial(addr)
}

// prune closes those that have broken, and those by which the servers would take this node for what it was before new
// certificates. The caller holds the lock.
func (c *Conns) prune() {
	maps.DeleteFunc(c.kept, func(_ string, old conn) bool {
		if old.GetState() == connectivity.Ready && bytes.Equal(old.shown, c.Shown()) {
			return false
		}
		_ = old.Close()
		return true
	})
}

// Addrs gives the servers to which a connection stands, in no order.
func (c *Conns) Addrs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prune()
	return slices.Collect(maps.Keys(c.kept))
}

// First puts the servers to which a connection stands before the others, but for the first: the one that led last. A server may
// be known by several addresses.
func (c *Conns) First(candidates []string) []string {
	kept := c.Addrs()
	rank := func(addr string) int {
		if slices.Contains(kept, addr) {
			return 0
		}
		return 1
	}
	if len(candidates) > 1 {
		slices.SortStableFunc(candidates[1:], func(a, b string) int { return rank(a) - rank(b) })
	}
	return candidates
}

// Doubt is told that a server has not answered in time. If its connection seems to stand, the network may have forgotten it and
// the others too: they are closed, for each would be waited for as long.
func (c *Conns) Doubt(silent *grpc.ClientConn) {
	if silent.GetState() == connectivity.Ready {
		c.Drop()
	}
}

// Drop closes all.
func (c *Conns) Drop() { c.keepOnly(nil) }

func (c *Conns) keepOnly(addrs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.kept, func(addr string, old conn) bool {
		if slices.Contains(addrs, addr) {
			return false
		}
		_ = old.Close()
		return true
	})
}

// Keep sees to connections with all servers but the leader, until ctx ends, which is the end of the session. They stay then.
func (c *Conns) Keep(ctx context.Context, servers []string, leader string, nodes uint32) {
	if nodes < NodesLeast {
		c.Drop()
		return
	}
	others := slices.DeleteFunc(slices.Clone(servers[:min(len(servers), serversMost)]), func(addr string) bool { return addr == leader })
	c.keepOnly(others)
	for pause := max(time.Duration(nodes)*pauseEach, pauseLeast); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause + rand.N(2*pause)):
		}
		kept := c.Addrs()
		for _, addr := range others {
			if !slices.Contains(kept, addr) {
				c.open(ctx, addr)
			}
		}
	}
}

// open tries once to connect. By itself gRPC would try a server that is away every two seconds, for each of the thousands.
func (c *Conns) open(ctx context.Context, addr string) {
	shown := c.Shown()
	fresh, err := c.Dial(addr)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, connectTime)
	defer cancel()
	fresh.Connect()
	fresh.WaitForStateChange(ctx, connectivity.Idle)
	fresh.WaitForStateChange(ctx, connectivity.Connecting)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, there := c.kept[addr]; there || ctx.Err() != nil || fresh.GetState() != connectivity.Ready {
		_ = fresh.Close()
		return
	}
	if c.kept == nil {
		c.kept = map[string]conn{}
	}
	c.kept[addr] = conn{fresh, shown}
}
