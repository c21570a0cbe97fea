package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"llmos/server/gateway/http1"
)

// Limits for connections to replicas.
const (
	dialTimeout            = 2 * time.Second
	upstreamWriteTimeout   = time.Minute // for each write of a request
	upstreamBufferSize     = 16 << 10    // size of the read buffer
	maxIdleConnsPerReplica = 256
	upstreamIdleTimeout    = time.Minute // engines usually close idle connections sooner; isReusable detects that
	tcpUserTimeoutMS       = 20_000      // how long sent data may stay unacknowledged before the connection fails
)

// upstreamConn is a connection to a replica. One exchange at a time uses the connection.
type upstreamConn struct {
	nc        net.Conn
	reused    bool // the connection came from the idle pool
	idleSince time.Time

	pooledBuf *[]byte // from upstreamBufferPool; nil while idle
	buf       []byte
	r, w      int // buf[r:w] holds received bytes that have not been consumed
	resp      http1.Response
	remaining http1.Framing // unread remainder of the response body
	chunks    http1.ChunkDecoder

	raw        syscall.RawConn
	peekFunc   func(fd uintptr) // sets peekResult; allocated once
	peekResult int
}

var upstreamBufferPool = sync.Pool{New: func() any { b := make([]byte, upstreamBufferSize); return &b }}

func newUpstreamConn(nc net.Conn) *upstreamConn {
	l := &upstreamConn{nc: newRawConn(nc)}
	if tcp, ok := nc.(*net.TCPConn); ok {
		l.raw, _ = tcp.SyscallConn()
	}
	l.peekFunc = func(fd uintptr) { l.peekResult = peekSocket(int(fd)) }
	l.acquireBuffer()
	return l
}

func (c *upstreamConn) acquireBuffer() {
	if c.pooledBuf == nil {
		c.pooledBuf = upstreamBufferPool.Get().(*[]byte)
		c.buf = *c.pooledBuf
	}
	c.r, c.w = 0, 0
}

// isReusable reports whether an idle connection is still open and has no unread data. Unsolicited
// data must never be mistaken for the response to the next request.
func (c *upstreamConn) isReusable() bool {
	if c.raw == nil {
		relayed, ok := c.nc.(*relayedConn)
		return !ok || relayed.isIdle()
	}
	return c.raw.Control(c.peekFunc) == nil && c.peekResult == peekWouldBlock
}

func (c *upstreamConn) close() {
	_ = c.nc.Close()
	c.releaseBuffer()
}

func (c *upstreamConn) releaseBuffer() {
	if c.pooledBuf != nil {
		upstreamBufferPool.Put(c.pooledBuf)
		c.pooledBuf, c.buf = nil, nil
	}
}

// readBodyPart returns the next part of the response body and whether the body is complete. part is
// valid only until the next call.
func (c *upstreamConn) readBodyPart(x *exchange) (part []byte, end bool, err error) {
	for {
		if c.remaining.IsEmpty() {
			return nil, true, nil
		}
		if c.r == c.w {
			c.r, c.w = 0, 0
			if err := x.fillUpstreamBuffer(c); err != nil {
				if c.remaining.UntilClose && errors.Is(err, io.EOF) {
					c.remaining = http1.Framing{}
					return nil, true, nil
				}
				return nil, false, err
			}
		}
		raw := c.buf[c.r:c.w]
		switch {
		case c.remaining.UntilClose:
			c.r = c.w
			return raw, false, nil
		case c.remaining.Chunked:
			n, used, done, err := c.chunks.Decode(raw)
			if err != nil {
				return nil, false, err
			}
			c.r += used
			if done {
				c.remaining = http1.Framing{}
			}
			if n > 0 || done {
				return raw[:n], done, nil
			}
		default:
			n := int(min(c.remaining.Length, int64(len(raw))))
			c.r += n
			c.remaining.Length -= int64(n)
			return raw[:n], c.remaining.Length == 0, nil
		}
	}
}

// connPool holds the idle connections to one replica.
type connPool struct {
	addr string
	dial dialFunc

	mu     sync.Mutex
	idle   []*upstreamConn // most recently used last
	closed bool
}

// get returns an idle connection or dials a new one. If fresh is true, get always dials. A request
// that cannot be retried needs a fresh connection, because the replica may be closing an idle one.
func (p *connPool) get(fresh bool) (*upstreamConn, error) {
	for !fresh {
		l := p.popIdle()
		if l == nil {
			break
		}
		if l.isReusable() {
			l.reused = true
			l.acquireBuffer()
			return l, nil
		}
		l.close()
	}
	nc, err := p.dial(context.Background(), "tcp", p.addr)
	if err != nil {
		return nil, err
	}
	return newUpstreamConn(nc), nil
}

func (p *connPool) popIdle() *upstreamConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := len(p.idle)
	if n == 0 {
		return nil
	}
	l := p.idle[n-1]
	p.idle[n-1] = nil
	p.idle = p.idle[:n-1]
	return l
}

// put returns a connection to the pool after its response has been read completely.
func (p *connPool) put(l *upstreamConn) {
	l.releaseBuffer()
	l.idleSince = time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || len(p.idle) >= maxIdleConnsPerReplica {
		_ = l.nc.Close()
		return
	}
	p.idle = append(p.idle, l)
}

// closeIdle closes the connections that have been idle for longer than upstreamIdleTimeout. If all
// is true, closeIdle closes every idle connection and disables the pool permanently.
func (p *connPool) closeIdle(now time.Time, all bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = p.closed || all
	n := 0
	for n < len(p.idle) && (all || now.Sub(p.idle[n].idleSince) > upstreamIdleTimeout) {
		_ = p.idle[n].nc.Close()
		n++
	}
	p.idle = append(p.idle[:0], p.idle[n:]...)
}
