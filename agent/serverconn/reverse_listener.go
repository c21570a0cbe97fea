package serverconn

import (
	"context"
	"net"
	"sync"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// reverseListener is a net.Listener that returns connections that this agent dialed.
type reverseListener struct {
	conns chan net.Conn
	done  <-chan struct{}

	mu   sync.Mutex
	open map[string]bool // addresses of the servers with an open connection
}

// Accept waits for the next reverse connection.
func (l *reverseListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close does nothing. Accept returns when the agent's context is canceled.
func (l *reverseListener) Close() error { return nil }

// Addr returns an empty address, because the listener is not bound to a port.
func (l *reverseListener) Addr() net.Addr { return &net.TCPAddr{} }

// dialIfAbsent opens a reverse connection to a server unless one is already open.
func (l *reverseListener) dialIfAbsent(ctx context.Context, addr string, creds *transport.Credentials) {
	l.mu.Lock()
	have := l.open[addr]
	l.open[addr] = true
	l.mu.Unlock()
	if have {
		return
	}
	conn, err := transport.DialMember(ctx, addr, transport.ProtoCallback, creds, pb.MemberRole_MEMBER_ROLE_SERVER, "")
	if err != nil {
		l.markClosed(addr)
		return
	}
	conn.(*transport.Conn).OnClose(func() { l.markClosed(addr) })
	select {
	case l.conns <- conn:
	case <-ctx.Done():
		_ = conn.Close()
	}
}

func (l *reverseListener) markClosed(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, addr)
}
