package transport

import (
	"context"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file holds the server's side of ProtoRelay, and relay_client.go holds the agents' side. A
// relay connection starts like a bulk connection: one request and one response over mutual TLS,
// followed by plain TCP. The two agents then run their own TLS handshake over the joined connections.

// The wire protocol of ProtoRelay.
const (
	relayListenRequest = "listen"   // offers an idle connection to the caller's own port
	relayConnectPrefix = "connect " // followed by the ID of the target node
	// The server sends relayStartByte on an idle connection, and the agent sends the byte back. All
	// later bytes belong to the two agents.
	relayStartByte = 0x52
)

// Limits of a Relay.
const (
	maxRelayStreams        = 1024 // relayed connections per server
	maxRelayStreamsPerNode = 64   // relayed connections that one agent has requested
	maxRelayListeners      = 4096 // nodes with idle connections
	// An agent that has several addresses of one server opens an idle connection to each address.
	maxIdleRelayConns = 4
	relayWaitTimeout  = 3 * time.Second  // for an idle connection, and for the agent's start byte
	relayDrainTimeout = 30 * time.Second // for the second direction to end after the first
)

// A Relay connects agents to agents that accept no inbound connections. A Relay never dials. It only
// joins connections that the two agents have opened.
type Relay struct {
	isOutboundOnly func(nodeID string) bool

	mu            sync.Mutex
	idle          map[string][]*idleRelayConn // by node ID, oldest first
	idleAdded     chan struct{}               // closed and replaced when idle gains a connection
	streams       int
	streamsByNode map[string]int
}

// idleRelayConn is a connection on which an agent waits for a relayed connection.
type idleRelayConn struct {
	*BulkConn
	started chan error // receives the result of reading the agent's start byte
}

// NewRelay returns a Relay to the nodes for which isOutboundOnly reports true.
func NewRelay(isOutboundOnly func(nodeID string) bool) *Relay {
	return &Relay{isOutboundOnly: isOutboundOnly, idle: map[string][]*idleRelayConn{}, idleAdded: make(chan struct{}), streamsByNode: map[string]int{}}
}

// Serve handles the connections of a Port's ProtoRelay listener. It returns after the Port is closed.
func (r *Relay) Serve(l net.Listener) {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	for {
		conn, err := l.Accept()
		if err != nil {
			return // Accept fails only when the listener is closed
		}
		handlers.Go(func() { r.handle(ctx, conn) })
	}
}

func (r *Relay) handle(ctx context.Context, conn net.Conn) {
	req, err := ReadBulkRequest(conn)
	if err != nil {
		return
	}
	if target, ok := strings.CutPrefix(string(req.Message), relayConnectPrefix); ok {
		r.connect(ctx, req, target)
	} else if string(req.Message) == relayListenRequest {
		r.holdIdleConn(req)
	} else {
		req.Reject(fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the server does not support this relay request").Hint("upgrade the servers"))
	}
}

// holdIdleConn offers the caller's connection to other agents until the connection is used or closed.
func (r *Relay) holdIdleConn(req *BulkRequest) {
	conn, err := req.Accept(nil)
	if err != nil {
		return
	}
	node, c := req.Peer.MemberID, &idleRelayConn{BulkConn: conn, started: make(chan error, 1)}
	if !r.addIdleConn(node, c) {
		_ = c.Close()
		return
	}
	_, err = io.ReadFull(c, make([]byte, 1))
	r.mu.Lock()
	unused := r.removeIdleConnLocked(node, c)
	r.mu.Unlock()
	if unused {
		_ = c.Close()
	}
	c.started <- err
}

func (r *Relay) addIdleConn(node string, c *idleRelayConn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	conns := r.idle[node]
	if len(conns) == 0 && len(r.idle) >= maxRelayListeners {
		return false
	}
	if len(conns) == maxIdleRelayConns {
		_ = conns[0].Close()
		conns = conns[1:]
	}
	r.idle[node] = append(conns, c)
	close(r.idleAdded)
	r.idleAdded = make(chan struct{})
	return true
}

// removeIdleConnLocked reports whether c was idle. r.mu must be held.
func (r *Relay) removeIdleConnLocked(node string, c *idleRelayConn) bool {
	i := slices.Index(r.idle[node], c)
	if i < 0 {
		return false
	}
	if r.idle[node] = slices.Delete(r.idle[node], i, i+1); len(r.idle[node]) == 0 {
		delete(r.idle, node)
	}
	return true
}

// connect joins the caller's connection to an idle connection of the target node.
func (r *Relay) connect(ctx context.Context, req *BulkRequest, target string) {
	if !r.isOutboundOnly(target) {
		req.Reject(fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "servers relay connections only to outbound-only nodes"))
		return
	}
	if !r.reserveStream(req.Peer.MemberID) {
		req.Reject(fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the server has reached its limit of %d relayed connections, or %d for one node", maxRelayStreams, maxRelayStreamsPerNode))
		return
	}
	defer r.releaseStream(req.Peer.MemberID)
	to := r.startIdleConn(ctx, target)
	if to == nil {
		req.Reject(fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the node is outbound only, and its agent has no relay connection to the server; check that the agent is running and is upgraded"))
		return
	}
	defer to.Close()
	from, err := req.Accept(nil)
	if err != nil {
		return
	}
	defer from.Close()
	var copying sync.WaitGroup
	copying.Go(func() { relayOneWay(to.Conn, from.Conn) })
	relayOneWay(from.Conn, to.Conn)
	copying.Wait()
}

func (r *Relay) reserveStream(caller string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.streams >= maxRelayStreams || r.streamsByNode[caller] >= maxRelayStreamsPerNode {
		return false
	}
	r.streams++
	r.streamsByNode[caller]++
	return true
}

func (r *Relay) releaseStream(caller string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams--
	if r.streamsByNode[caller]--; r.streamsByNode[caller] == 0 {
		delete(r.streamsByNode, caller)
	}
}

// startIdleConn returns a connection that leads to the node's port, or nil after relayWaitTimeout.
func (r *Relay) startIdleConn(ctx context.Context, node string) *BulkConn {
	ctx, cancel := context.WithTimeout(ctx, relayWaitTimeout)
	defer cancel()
	for ctx.Err() == nil {
		c, added := r.takeIdleConn(node)
		if c == nil {
			select {
			case <-added:
			case <-ctx.Done():
			}
			continue
		}
		_ = c.SetDeadline(time.Now().Add(relayWaitTimeout))
		if _, err := c.Write([]byte{relayStartByte}); err == nil && <-c.started == nil && c.SetDeadline(time.Time{}) == nil {
			return c.BulkConn
		}
		_ = c.Close()
	}
	return nil
}

// takeIdleConn removes and returns the node's newest idle connection. If the node has none, it
// returns a channel that is closed when any node adds a connection.
func (r *Relay) takeIdleConn(node string) (*idleRelayConn, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	conns := r.idle[node]
	if len(conns) == 0 {
		return nil, r.idleAdded
	}
	c := conns[len(conns)-1]
	r.removeIdleConnLocked(node, c)
	return c, nil
}

// relayOneWay copies src to dst and passes on the end of the data. An error ends both directions.
func relayOneWay(dst, src net.Conn) {
	_, err := io.Copy(dst, src)
	if err == nil && closeWrite(dst) == nil {
		deadline := time.Now().Add(relayDrainTimeout)
		_, _ = dst.SetReadDeadline(deadline), src.SetWriteDeadline(deadline)
		return
	}
	_, _ = dst.Close(), src.Close()
}

// closeWrite closes the sending direction of c, or all of c if c has no such method.
func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}
