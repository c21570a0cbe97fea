package agentsessions

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"llmos/transport"
)

// This file handles connections from a server to other members. It checks whether a member is
// reachable at the advertised address. It also holds the reverse connections that agents behind a
// NAT or firewall open for the server's calls.

const (
	dialBackTimeout       = 3 * time.Second  // for one connection attempt; a firewall may drop packets silently
	maxReverseConns       = 4096             // maximum number of agents with a reverse connection
	maxUnreachableJoiners = 64               // maximum number of tracked UnreachableJoiners
	unreachableJoinerTTL  = 30 * time.Second // an entry expires unless the server requests another dial-back
)

// CheckReachable opens and closes a connection to a member. It returns the reason for a failure, or
// "" on success.
func CheckReachable(ctx context.Context, creds *transport.Credentials, id transport.Identity, addr string) string {
	ctx, cancel := context.WithTimeout(ctx, dialBackTimeout)
	defer cancel()
	conn, err := transport.DialMember(ctx, addr, transport.ProtoGRPC, creds, id.Role, id.MemberID)
	if err == nil {
		_ = conn.Close()
		return ""
	}
	return describeDialError(err)
}

// describeDialError returns a user-facing description of a dial error.
func describeDialError(err error) string {
	var network net.Error
	var name *net.DNSError
	switch {
	case errors.As(err, &name):
		return "the hostname cannot be resolved"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "no route to host"
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &network) && network.Timeout():
		return "connection timed out, possibly because of a firewall, NAT or an address on another network"
	}
	return "the handshake failed; another program may be using that address"
}

// UnreachableJoiner is a server that has joined the cluster but failed the dial-back check.
type UnreachableJoiner struct {
	ID, Addr, Reason string

	at time.Time
}

// ReverseConns holds the connections that agents have opened for the server's calls. It also tracks
// joining servers that are unreachable. It is safe for concurrent use.
type ReverseConns struct {
	mu      sync.Mutex
	agents  map[string]*grpc.ClientConn
	joiners map[string]UnreachableJoiner
	closed  bool
}

// NewReverseConns returns an empty ReverseConns.
func NewReverseConns() *ReverseConns {
	return &ReverseConns{agents: map[string]*grpc.ClientConn{}, joiners: map[string]UnreachableJoiner{}}
}

// Serve accepts reverse connections from agents until l is closed.
func (r *ReverseConns) Serve(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return // Accept fails only when the listener is closed
		}
		if err := r.registerConn(conn); err != nil {
			_ = conn.Close()
		}
	}
}

func (r *ReverseConns) registerConn(conn net.Conn) error {
	c, ok := conn.(*transport.Conn)
	if !ok {
		return errors.New("the reverse connection did not arrive on the cluster port")
	}
	id, _ := c.Peer() // always known: the port admits only agents here
	client, err := transport.NewGRPCClientFromConn(c)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.agents[id.MemberID]
	if r.closed || old == nil && len(r.agents) >= maxReverseConns && !r.pruneDeadConns() {
		return client.Close()
	}
	if old != nil {
		_ = old.Close()
	}
	r.agents[id.MemberID] = client
	client.Connect()
	return nil
}

// pruneDeadConns closes and removes dead connections. It reports whether any were removed.
func (r *ReverseConns) pruneDeadConns() bool {
	before := len(r.agents)
	for id, c := range r.agents {
		if isConnDead(c) {
			_ = c.Close()
			delete(r.agents, id)
		}
	}
	return len(r.agents) < before
}

func isConnDead(c *grpc.ClientConn) bool {
	s := c.GetState()
	return s == connectivity.TransientFailure || s == connectivity.Shutdown
}

// AgentConn returns the reverse connection from a node's agent, or nil if none is open.
func (r *ReverseConns) AgentConn(nodeID string) *grpc.ClientConn {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.agents[nodeID]
	if c == nil || isConnDead(c) {
		return nil
	}
	return c
}

// RecordDialBack records why the dial-back to a joining server failed. An empty reason means
// success and deletes the record.
func (r *ReverseConns) RecordDialBack(id, addr, reason string, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.joiners, id)
	if reason != "" && len(r.joiners) < maxUnreachableJoiners {
		r.joiners[id] = UnreachableJoiner{ID: id, Addr: addr, Reason: reason, at: now}
	}
}

// UnreachableJoiners returns the joining servers that recently failed a dial-back, sorted by ID.
func (r *ReverseConns) UnreachableJoiners(now time.Time) []UnreachableJoiner {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []UnreachableJoiner
	for id, j := range r.joiners {
		if now.Sub(j.at) > unreachableJoinerTTL {
			delete(r.joiners, id)
			continue
		}
		out = append(out, j)
	}
	slices.SortFunc(out, func(a, b UnreachableJoiner) int { return strings.Compare(a.ID, b.ID) })
	return out
}

// Close closes all connections and rejects new connections.
func (r *ReverseConns) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	var errs []error
	for id, c := range r.agents {
		errs = append(errs, c.Close())
		delete(r.agents, id)
	}
	return errors.Join(errs...)
}
