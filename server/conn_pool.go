package server

import (
	"errors"
	"sync"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/consensus"
	"llmos/transport"
)

// maxPooledConns limits the number of pooled connections. The least recently used connection is
// closed first.
const maxPooledConns = 1024

// connPool holds one gRPC connection to each member that this server calls.
type connPool struct {
	creds *transport.Credentials

	mu         sync.Mutex
	open       map[connKey]*pooledConn
	useCounter uint64
	closed     bool
}

type connKey struct {
	addr, id string
	role     pb.MemberRole
}

type pooledConn struct {
	*grpc.ClientConn
	lastUsed uint64
}

func newConnPool(creds *transport.Credentials) *connPool {
	return &connPool{creds: creds, open: map[connKey]*pooledConn{}}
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
	c.useCounter++
	if existing, ok := c.open[key]; ok {
		existing.lastUsed = c.useCounter
		return existing.ClientConn, nil
	}
	if len(c.open) >= maxPooledConns {
		c.evictOldest()
	}
	cc, err := transport.NewGRPCMemberClient(key.addr, c.creds, key.role, key.id)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot connect to %s: %w", key.addr, err)
	}
	c.open[key] = &pooledConn{ClientConn: cc, lastUsed: c.useCounter}
	return cc, nil
}

// closeServerConns closes the connections to a server that has left the cluster.
func (c *connPool) closeServerConns(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, existing := range c.open {
		if key.id == id {
			_ = existing.Close()
			delete(c.open, key)
		}
	}
}

func (c *connPool) evictOldest() {
	var oldest connKey
	oldestUse := ^uint64(0)
	for key, existing := range c.open {
		if existing.lastUsed < oldestUse {
			oldest, oldestUse = key, existing.lastUsed
		}
	}
	_ = c.open[oldest].Close()
	delete(c.open, oldest)
}

// Close closes every connection.
func (c *connPool) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var errs []error
	for key, existing := range c.open {
		errs = append(errs, existing.Close())
		delete(c.open, key)
	}
	return errors.Join(errs...)
}
