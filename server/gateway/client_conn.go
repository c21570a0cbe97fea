package gateway

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// Limits for client connections.
const (
	initialReadBufferSize = 4 << 10 // initial size of clientConn.buf
	minBufferAfterHead    = 2 << 10 // minimum buffer space after a request head
	maxHeadBytes          = 64 << 10
	clientIdleTimeout     = 3 * time.Minute  // between requests; longer than the timeouts of load balancers in front
	readHeadTimeout       = 20 * time.Second // from the first to the last byte of a request head
	readBodyBaseTimeout   = 20 * time.Second // for a request body; extended by 1 s per minBodyBytesPerSecond received
	minBodyBytesPerSecond = 1 << 10          // minimum average upload rate
	clientWriteTimeout    = 30 * time.Second // for each write of a response
	lingerTimeout         = 5 * time.Second  // for discarding the body after an early response; many clients send it all first
	maxLingerBytes        = defaultMaxBodyBytes
	deadlineSlack         = 5 * time.Second // added to the idle and write deadlines, to avoid frequent timer resets
)

var expiredDeadline = time.Unix(1, 0)

// clientConn is a connection from a client. One goroutine serves the requests sequentially. While a
// slow response is pending, a second goroutine watches for a client disconnect.
type clientConn struct {
	g             *Gateway
	socket        net.Conn // never changes, so other goroutines may interrupt the connection through it
	nc            net.Conn // socket, or the TLS connection on top of socket
	remoteHost    string   // client's IP address
	isLoopback    bool     // the client is on this machine
	isTLS         bool
	isForwarded   bool    // the client is a part of llmos that passes on the requests of others
	isKeylessUser bool    // the client's UID was found in Config.KeylessUIDs
	preauthKeyID  *string // API key ID for all requests; if nil, each request carries a key

	// buf[r:w] holds received bytes that have not been consumed. The bytes before r belong to the
	// current request.
	buf  []byte
	r, w int
	req  http1.Request

	body          http1.Framing // unread remainder of the request body
	chunks        http1.ChunkDecoder
	bodyBytesRead int64 // body bytes consumed so far
	requestStart  time.Time

	requestID     []byte // X-Request-Id of the current request; empty until assigned
	out           []byte // output buffer
	idle          atomic.Bool
	idleDeadline  time.Time
	writeDeadline time.Time
	watcher       disconnectWatcher
	authCache     cachedAuth
	x             exchange
}

func newClientConn(g *Gateway, nc net.Conn) *clientConn {
	c := &clientConn{g: g, nc: newRawConn(nc), buf: make([]byte, initialReadBufferSize)}
	c.socket = c.nc
	if addr, ok := nc.RemoteAddr().(*net.TCPAddr); ok {
		c.remoteHost, c.isLoopback = addr.IP.String(), addr.IP.IsLoopback()
	}
	c.x.c = c
	c.x.g = g
	return c
}

// serve handles requests until the client or the gateway closes the connection.
func (c *clientConn) serve() {
	defer func() { _ = c.nc.Close() }()
	if c.g.tlsConfig != nil && c.preauthKeyID == nil && c.negotiateTLS() != nil {
		return
	}
	for {
		if err := c.readRequestHead(); err != nil {
			c.rejectMalformedRequest(err)
			return
		}
		keep := c.x.serve()
		if !c.isBodyReceived() {
			c.drainBeforeClose()
			return
		}
		if !keep {
			return
		}
		c.r += int(c.body.Length) // discard the unread body
	}
}

// rejectMalformedRequest sends an error response if err is an *http1.Error. Other errors mean that
// the client is idle or disconnected, and get no response.
func (c *clientConn) rejectMalformedRequest(err error) {
	if bad, ok := errors.AsType[*http1.Error](err); ok {
		c.req.Close = true
		c.writeError(&openai.Error{Status: bad.Status, Type: openai.TypeInvalidRequest, Message: bad.Text})
		c.drainBeforeClose()
	}
}

// readRequestHead waits for the next request and parses the head. Errors that should be reported to
// the client have type *http1.Error.
func (c *clientConn) readRequestHead() error {
	rest := c.buf[c.r:c.w]
	c.requestID = c.requestID[:0]
	if len(c.buf) > maxIdleBufferBytes && len(rest) < initialReadBufferSize { // shrink the buffer after a long head
		c.buf = make([]byte, initialReadBufferSize)
	}
	c.r, c.w = 0, copy(c.buf, rest)
	scanned, timed, skippedEmptyLine := 0, false, false
	for {
		// Some clients send an empty line after a request body (RFC 9112, section 2.2).
		if !skippedEmptyLine && c.w >= 2 && c.buf[0] == '\r' && c.buf[1] == '\n' {
			c.w, timed, skippedEmptyLine = copy(c.buf, c.buf[2:c.w]), false, true
		}
		end, next, err := http1.FindHeadEnd(c.buf[:c.w], scanned)
		if err != nil {
			return err
		}
		if scanned = next; end > 0 {
			return c.parseRequestHead(end)
		}
		if c.w >= maxHeadBytes {
			return &http1.Error{Status: 431, Text: "the request headers are too large"}
		}
		if c.w == len(c.buf) {
			c.buf = append(c.buf, make([]byte, len(c.buf))...)
		}
		if c.w == 0 {
			err = c.enterIdle()
		} else if !timed { // the rest of a partial head must arrive within readHeadTimeout
			timed, c.idleDeadline = true, time.Time{}
			err = c.nc.SetReadDeadline(time.Now().Add(readHeadTimeout))
		}
		if err != nil {
			return err
		}
		n, err := c.nc.Read(c.buf[c.w:])
		if c.w += n; n > 0 {
			continue
		}
		if errors.Is(err, os.ErrDeadlineExceeded) && c.w > 0 {
			return &http1.Error{Status: 408, Text: "timed out reading the request headers"}
		}
		return err
	}
}

// enterIdle sets the idle deadline and marks the connection as idle. It returns net.ErrClosed if
// the gateway is draining.
func (c *clientConn) enterIdle() error {
	if until := time.Now().Add(clientIdleTimeout); until.After(c.idleDeadline) {
		c.idleDeadline = until.Add(deadlineSlack)
		_ = c.nc.SetReadDeadline(c.idleDeadline)
	}
	c.idle.Store(true) // must follow SetReadDeadline, which would otherwise undo interruptIfIdle
	if c.g.draining.Load() {
		return net.ErrClosed
	}
	return nil
}

// interruptIfIdle expires the read deadline of an idle connection, which makes serve close the
// connection.
func (c *clientConn) interruptIfIdle() {
	if c.idle.Load() {
		_ = c.socket.SetReadDeadline(expiredDeadline)
	}
}

func (c *clientConn) parseRequestHead(end int) error {
	if len(c.buf)-end < minBufferAfterHead { // chunked bodies are read into the space after the head
		c.buf = append(c.buf, make([]byte, minBufferAfterHead)...)
	}
	c.idle.Store(false)
	c.r = end
	err := c.req.Parse(c.buf[:end])
	c.requestID = append(c.requestID, c.req.ID...)
	c.body, c.chunks, c.bodyBytesRead, c.requestStart = c.req.Body, http1.ChunkDecoder{}, 0, time.Now()
	return err
}

// readBody reads the next part of the request body. It returns io.EOF at the end of the body, and
// an *openai.Error if the body is malformed or arrives too slowly.
func (c *clientConn) readBody(to []byte) (n int, err error) {
	if c.body.IsEmpty() {
		return 0, io.EOF
	}
	if c.req.ExpectsContinue {
		c.req.ExpectsContinue = false
		if err := c.write([]byte("HTTP/1.1 100 Continue\r\n\r\n")); err != nil {
			return 0, err
		}
	}
	if c.body.Chunked {
		return c.readChunkedBody(to)
	}
	to = to[:min(int64(len(to)), c.body.Length)]
	if c.r < c.w {
		n = copy(to, c.buf[c.r:c.w])
		c.r += n
	} else if n, err = c.readWithBodyDeadline(to); err != nil {
		return 0, err
	}
	c.body.Length -= int64(n)
	c.bodyBytesRead += int64(n)
	return n, nil
}

func (c *clientConn) readChunkedBody(to []byte) (n int, err error) {
	for {
		if c.r == c.w {
			from := len(c.buf) - minBufferAfterHead // never overwrites the head
			n, err := c.readWithBodyDeadline(c.buf[from:])
			if err != nil {
				return 0, err
			}
			c.r, c.w = from, from+n
		}
		raw := c.buf[c.r:min(c.w, c.r+len(to))]
		n, used, done, err := c.chunks.Decode(raw)
		if err != nil {
			return 0, &openai.Error{Status: 400, Type: openai.TypeInvalidRequest, Message: err.Error()}
		}
		copy(to, raw[:n])
		c.r += used
		c.bodyBytesRead += int64(n)
		if done {
			c.body = http1.Framing{}
		}
		if n > 0 || done {
			return n, nil
		}
	}
}

// readWithBodyDeadline reads from the client with a deadline that enforces the minimum upload rate.
func (c *clientConn) readWithBodyDeadline(to []byte) (int, error) {
	c.idleDeadline = time.Time{}
	_ = c.nc.SetReadDeadline(c.requestStart.Add(readBodyBaseTimeout + time.Duration(c.bodyBytesRead/minBodyBytesPerSecond)*time.Second))
	n, err := c.nc.Read(to)
	if n > 0 {
		return n, nil
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return 0, &openai.Error{Status: 408, Type: openai.TypeInvalidRequest, Message: "timed out reading the request body"}
	}
	if err == nil || errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return 0, err
}

// isBodyReceived reports whether the whole request body has been read from the socket.
func (c *clientConn) isBodyReceived() bool { return !c.body.Chunked && c.body.Length <= int64(c.w-c.r) }

// drainBeforeClose half-closes the connection and discards input, so that a client that is still
// sending can read the response. Closing a socket with unread data resets the connection, and the
// client would lose the response.
func (c *clientConn) drainBeforeClose() {
	half, ok := c.nc.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil {
		return
	}
	_ = c.nc.SetReadDeadline(time.Now().Add(lingerTimeout))
	_, _ = io.CopyN(io.Discard, c.nc, maxLingerBytes)
}

// write sends b to the client within clientWriteTimeout.
func (c *clientConn) write(b []byte) error {
	if until := time.Now().Add(clientWriteTimeout); until.After(c.writeDeadline) {
		c.writeDeadline = until.Add(deadlineSlack)
		_ = c.nc.SetWriteDeadline(c.writeDeadline)
	}
	_, err := c.nc.Write(b)
	return err
}

// disconnectWatcher detects a client disconnect while a response is pending. Any bytes that arrive
// in the meantime are kept for the next request.
type disconnectWatcher struct {
	active       bool
	disconnected atomic.Bool
	disconnectCh chan struct{} // closed when the client disconnects
	done         chan struct{} // closed when the watcher goroutine exits
}

// watchDisconnect starts the watcher goroutine unless the watcher is already active. The goroutine
// calls onDisconnect at most once, when the client closes the connection.
func (c *clientConn) watchDisconnect(onDisconnect func()) {
	if c.watcher.active {
		return
	}
	if c.r == c.w {
		c.r, c.w = len(c.buf)-minBufferAfterHead, len(c.buf)-minBufferAfterHead
	}
	c.watcher.active = true
	c.watcher.disconnectCh, c.watcher.done = make(chan struct{}), make(chan struct{})
	_ = c.nc.SetReadDeadline(time.Time{})
	go func() {
		defer close(c.watcher.done)
		for c.w < len(c.buf) {
			n, err := c.nc.Read(c.buf[c.w:])
			c.w += n
			if errors.Is(err, os.ErrDeadlineExceeded) {
				return
			}
			if err != nil {
				c.watcher.disconnected.Store(true)
				close(c.watcher.disconnectCh)
				onDisconnect()
				return
			}
		}
	}()
}

// stopDisconnectWatch stops the watcher goroutine, after which the caller may read from the
// connection again. It reports whether the client is still connected.
func (c *clientConn) stopDisconnectWatch() bool {
	if c.watcher.active {
		_ = c.nc.SetReadDeadline(expiredDeadline)
		<-c.watcher.done
		c.watcher.active, c.idleDeadline = false, time.Time{}
	}
	return !c.isDisconnected()
}

// isDisconnected reports whether the watcher has detected a client disconnect.
func (c *clientConn) isDisconnected() bool { return c.watcher.disconnected.Load() }
