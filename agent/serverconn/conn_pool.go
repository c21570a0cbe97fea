package serverconn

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

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file maintains warm connections to the follower servers in a large cluster. After a leader
// failure, all agents reconnect to the new leader at once, and their TLS handshakes were measured
// at 40% of its load. Warm connections spread the handshakes over the preceding minutes. A warm
// connection carries no RPCs until a session uses it.

const (
	// MinNodesForWarmConns is the smallest cluster that uses warm connections. Smaller clusters
	// reconnect within two seconds anyway, and a new connection cannot have been silently dropped
	// by the network.
	MinNodesForWarmConns = 500
	// Multiplied by the node count; exceeds the time for all agents to reconnect.
	warmDelayPerNode   = 4 * time.Millisecond
	minWarmDelay       = 5 * time.Second
	warmConnectTimeout = 5 * time.Second
	maxWarmServers     = 8
)

// ConnPool holds an agent's connections for sessions. It is safe for concurrent use.
type ConnPool struct {
	Dial        func(addr string) (*grpc.ClientConn, error)
	ClientCerts func() []byte // returns the certificates that a new connection would present

	mu           sync.Mutex
	idle         map[string]*Conn
	largeCluster bool // the last reported node count was at least MinNodesForWarmConns
}

// Conn is a connection to a server.
type Conn struct {
	*grpc.ClientConn
	addr        string
	clientCerts []byte
}

// Acquire returns a connection to addr, reusing a pooled connection if it is still usable. The
// caller must pass the connection to Release.
func (c *ConnPool) Acquire(addr string) (*Conn, error) {
	c.mu.Lock()
	c.closeStale()
	old := c.idle[addr]
	delete(c.idle, addr)
	c.mu.Unlock()
	if old != nil {
		return old, nil
	}
	clientCerts := c.ClientCerts()
	fresh, err := c.Dial(addr)
	return &Conn{fresh, addr, clientCerts}, err
}

// Release returns a connection. reason is the error that ended its session. The connection is
// pooled only if the server reported that it is not the leader, because the agent may retry that
// server shortly.
func (c *ConnPool) Release(conn *Conn, reason error) {
	c.poolOrClose(conn, reason != nil && fault.Kind(reason) == pb.ErrorKind_ERROR_KIND_NOT_LEADER)
}

func (c *ConnPool) poolOrClose(conn *Conn, reusable bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !reusable || !c.largeCluster || c.idle[conn.addr] != nil {
		_ = conn.Close()
		return
	}
	if c.idle == nil {
		c.idle = map[string]*Conn{}
	}
	c.idle[conn.addr] = conn
}

// closeStale closes pooled connections that are broken or were authenticated with old certificates.
// c.mu must be held.
func (c *ConnPool) closeStale() {
	c.closeWhere(func(old *Conn) bool {
		return old.GetState() != connectivity.Ready || !bytes.Equal(old.clientCerts, c.ClientCerts())
	})
}

// closeWhere closes and removes the pooled connections that match shouldClose. c.mu must be held.
func (c *ConnPool) closeWhere(shouldClose func(*Conn) bool) {
	for addr, old := range c.idle {
		if shouldClose(old) {
			_ = old.Close()
			delete(c.idle, addr)
		}
	}
}

// ConnectedAddrs returns the addresses of the usable pooled connections, in no particular order.
func (c *ConnPool) ConnectedAddrs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeStale()
	return slices.Collect(maps.Keys(c.idle))
}

// SortConnectedFirst moves the addresses with a pooled connection to the front, after the first
// candidate, which is the last known leader. This matters because one server may have several
// addresses.
func (c *ConnPool) SortConnectedFirst(candidates []string) []string {
	kept := c.ConnectedAddrs()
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

// ReportTimeout handles a server that did not respond in time. If conn still appears ready, the
// network may have silently dropped all connections. The pool is then closed, to avoid the same
// timeout on each.
func (c *ConnPool) ReportTimeout(conn *Conn) {
	if conn.GetState() == connectivity.Ready {
		c.CloseAll()
	}
}

// CloseAll closes all pooled connections.
func (c *ConnPool) CloseAll() { c.closeAllExcept(nil) }

func (c *ConnPool) closeAllExcept(addrs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closeWhere(func(old *Conn) bool { return !slices.Contains(addrs, old.addr) })
}

// KeepWarm maintains connections to all servers except the leader until ctx, the session's context,
// is canceled. The connections stay open afterwards.
func (c *ConnPool) KeepWarm(ctx context.Context, servers []string, leader string, nodes uint32) {
	c.mu.Lock()
	c.largeCluster = nodes >= MinNodesForWarmConns
	c.mu.Unlock()
	if nodes < MinNodesForWarmConns {
		c.CloseAll()
		return
	}
	others := slices.DeleteFunc(slices.Clone(servers[:min(len(servers), maxWarmServers)]), func(addr string) bool { return addr == leader })
	c.closeAllExcept(others)
	for delay := max(time.Duration(nodes)*warmDelayPerNode, minWarmDelay); ; {
		if ctxtime.Sleep(ctx, delay+rand.N(2*delay)) != nil {
			return
		}
		for _, addr := range others {
			c.preconnect(ctx, addr)
		}
	}
}

// preconnect makes one connection attempt unless a connection is already pooled. A failed
// connection is closed, because gRPC would otherwise redial a down server every two seconds from
// each of thousands of agents.
func (c *ConnPool) preconnect(ctx context.Context, addr string) {
	conn, err := c.Acquire(addr)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, warmConnectTimeout)
	defer cancel()
	conn.Connect()
	conn.WaitForStateChange(ctx, connectivity.Idle)
	conn.WaitForStateChange(ctx, connectivity.Connecting)
	c.poolOrClose(conn, ctx.Err() == nil && conn.GetState() == connectivity.Ready)
}
