package server

import (
	"errors"
	"sync"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lru"
	"llmos/server/consensus"
	"llmos/transport"
)

// maxPooledConns limits the number of pooled connections. The least recently used connection is
// closed first.
const maxPooledConns = 1024

// connPool holds one gRPC connection to each member that this server calls.
type connPool struct {
	creds *transport.Credentials

	mu     sync.Mutex
	open   lru.Cache[connKey, *grpc.ClientConn]
	closed bool
}

type connKey struct {
	addr, id string
	role     pb.MemberRole
}

func newConnPool(creds *transport.Credentials) *connPool {
	return &connPool{creds: creds}
}

// serverConn returns a connection to the server at addr. If id is not empty, the peer's certificate
// must have that ID.
func (c *connPool) serverConn(addr, id string) (*grpc.ClientConn, error) {
	return c.getOrDial(connKey{addr: addr, id: id, role: pb.MemberRole_MEMBER_ROLE_SERVER})
}

// agentConn returns a connection to the agent at addr.
func (c *connPool) agentConn(addr string) (*grpc.ClientConn, error) {
	return c.getOrDial(connKey{addr: addr, role: pb.MemberRole_MEMBER_ROLE_AGENT})
}

func (c *connPool) getOrDial(key connKey) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, consensus.StoppingError()
	}
	if existing, ok := c.open.Get(key); ok {
		return existing, nil
	}
	c.open.Trim(maxPooledConns-1, func(oldest *grpc.ClientConn) { _ = oldest.Close() })
	cc, err := transport.NewGRPCMemberClient(key.addr, c.creds, key.role, key.id)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to %s: %w", key.addr, err)
	}
	c.open.Put(key, cc, 1)
	return cc, nil
}

// closeServerConns closes the connections to a server that has left the cluster.
func (c *connPool) closeServerConns(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, existing := range c.open.All() {
		if key.id == id {
			_ = existing.Close()
			c.open.Remove(key)
		}
	}
}

// Close closes every connection.
func (c *connPool) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var errs []error
	for key, existing := range c.open.All() {
		errs = append(errs, existing.Close())
		c.open.Remove(key)
	}
	return errors.Join(errs...)
}
