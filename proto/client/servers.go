package client

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// serverConn is a server address and its lazily created connection.
type serverConn struct {
	addr string
	conn *grpc.ClientConn
}

// addServer returns the entry for addr and adds one if needed. It returns nil if addr is empty or
// the list is full. The caller must hold mu, except in New.
func (c *Client) addServer(addr string) *serverConn {
	for _, s := range c.servers {
		if s.addr == addr {
			return s
		}
	}
	if addr == "" || len(c.servers) >= maxServers {
		return nil
	}
	s := &serverConn{addr: addr}
	c.servers = append(c.servers, s)
	return s
}

// Servers returns the known server addresses, starting with the server that responded most
// recently.
func (c *Client) Servers() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	addrs := make([]string, 0, len(c.servers))
	for _, s := range c.servers {
		addrs = append(addrs, s.addr)
	}
	return addrs
}

// Learn adds host:port addresses to the known servers. Long-lived clients use it to pick up new
// servers.
func (c *Client) Learn(addrs ...string) {
	for _, addr := range addrs {
		c.findOrAddServer(addr)
	}
}

// AskServers fetches the cluster's current server addresses and adds them to the known servers. A
// long-running call, such as following a job for weeks, can then fail over even if all original
// servers are replaced.
func (c *Client) AskServers(ctx context.Context) (addrs []string, err error) {
	status, err := c.GetStatus(ctx, &pb.GetStatusRequest{Local: true})
	if err != nil {
		return nil, err
	}
	for _, s := range status.Servers {
		addrs = append(addrs, s.Addr)
	}
	c.Learn(addrs...)
	return addrs, nil
}

// Close closes all connections. Calls in flight fail.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, s := range c.servers {
		if s.conn != nil {
			s.conn.Close() // fails only if already closed
			s.conn = nil
		}
	}
	return nil
}

// reorderServer moves s to the front of the server list if first is true, and otherwise to the
// back.
func (c *Client) reorderServer(s *serverConn, first bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.servers, s)
	if i < 0 || first && i == 0 {
		return
	}
	c.servers = slices.Delete(c.servers, i, i+1)
	if first {
		c.servers = slices.Insert(c.servers, 0, s)
	} else {
		c.servers = append(c.servers, s)
	}
}

// findOrAddServer is like addServer but acquires mu.
func (c *Client) findOrAddServer(addr string) *serverConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addServer(addr)
}

// serverList returns a copy of the server list, in order of preference.
func (c *Client) serverList() []*serverConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.servers)
}

// getOrDial returns the connection to s, and dials if there is none or the connection has failed.
//
// A failed connection is replaced so that the client's backoff controls reconnects. gRPC's own
// backoff would leave a recovered server unused, and gRPC does not signal when a further reconnect
// has failed.
func (c *Client) getOrDial(s *serverConn) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "this client has been closed")
	}
	if s.conn != nil && s.conn.GetState() == connectivity.TransientFailure {
		s.conn.Close() // a failed connection has no calls in flight
		s.conn = nil
	}
	if s.conn == nil {
		conn, err := c.dial(s.addr)
		if err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot use server address %q: %w", s.addr, err)
		}
		s.conn = conn
	}
	return s.conn, nil
}

// connectReady waits for a connection to s that is ready for calls. If it returns an error, the
// request was not sent.
func (c *Client) connectReady(ctx context.Context, s *serverConn) (*grpc.ClientConn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.opts.connectTimeout)
	defer cancel()
	for {
		conn, err := c.getOrDial(s)
		if err != nil {
			return nil, err
		}
		for state := conn.GetState(); state != connectivity.Shutdown; state = conn.GetState() {
			switch state {
			case connectivity.Ready:
				return conn, nil
			case connectivity.TransientFailure:
				return nil, diagnoseConnectFailure(ctx, s.addr, conn)
			case connectivity.Idle:
				conn.Connect()
			}
			if !conn.WaitForStateChange(ctx, state) {
				return nil, unreachableError(s.addr, fmt.Errorf("no connection within %v", c.opts.connectTimeout))
			}
		}
		if ctx.Err() != nil { // other calls kept replacing the connection
			return nil, unreachableError(s.addr, ctx.Err())
		}
	}
}

// diagnoseConnectFailure returns the reason for a failed connection. gRPC exposes the reason only
// as the error of a call, so the function makes one.
func diagnoseConnectFailure(ctx context.Context, addr string, conn *grpc.ClientConn) error {
	_, err := pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true})
	if err == nil {
		err = fmt.Errorf("the connection was interrupted and has since recovered")
	}
	return unreachableError(addr, err)
}

func unreachableError(addr string, err error) error {
	reason := fault.From(err).Fault.Message
	if i := strings.LastIndex(reason, "desc = "); i >= 0 {
		reason = strings.Trim(reason[i+len("desc = "):], `"`)
	}
	kind := pb.ErrorKind_ERROR_KIND_UNAVAILABLE
	if isCertificateError(reason) {
		kind = pb.ErrorKind_ERROR_KIND_DENIED
	}
	return fault.New(kind, "server %s cannot be reached: %s", addr, reason)
}

// isCertificateError reports whether reason describes a rejected TLS handshake, as opposed to an
// interrupted one. Retrying does not fix a rejection.
func isCertificateError(reason string) bool {
	// This TLS alert means that the port is open but has no gRPC listener, as while a server stops.
	if strings.Contains(reason, "no application protocol") {
		return false
	}
	if strings.Contains(reason, "remote error: tls") {
		return true
	}
	if !strings.Contains(reason, "handshake") {
		return false
	}
	for _, cut := range []string{"EOF", "reset", "broken pipe", "timeout", "deadline", "canceled", "closed"} {
		if strings.Contains(reason, cut) {
			return false
		}
	}
	return true
}
