package collective

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"time"
)

// keepAlive preserves the NAT mappings of an idle connection, and detects a host that has restarted.
// On Linux, unanswered probes do not close the connection; see disableTCPTimeout.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 127}

// peerConn is the connection to one other rank. One reader and one writer may use a peerConn
// concurrently.
type peerConn struct {
	rank      int
	raw       net.Conn
	tls       *tls.Conn    // wraps raw; used until the welcome message
	encrypter *frameCipher // used after the welcome message; see frame_cipher.go
	decrypter *frameCipher
	head      [headerBytes]byte
	readBuf   []byte // payload of the last frame read
	writeBuf  []byte // frame being written

	parts  [][]byte  // the peer's encoded parts of this rank's slice, by chunk; reused between collectives
	floats []float32 // floats and code are scratch buffers of the writer
	code   []byte
}

func newPeerConn(raw net.Conn, conn *tls.Conn) *peerConn {
	disableTCPTimeout(raw)
	return &peerConn{tls: conn, raw: raw, rank: -1}
}

// sendFrame encodes and writes one frame.
func (c *peerConn) sendFrame(h frameHeader, payload []byte) error {
	c.encodeFrame(h, payload)
	return c.flushFrame()
}

// scratchFloats returns the writer's scratch buffer, resized to n values.
func (c *peerConn) scratchFloats(n int) []float32 {
	if cap(c.floats) < n {
		c.floats = make([]float32, n)
	}
	return c.floats[:n]
}

func (c *peerConn) sendJSON(k frameKind, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode a frame: %w", err)
	}
	if len(body) > maxPayloadBytes {
		return fmt.Errorf("the frame is %d bytes long; the limit is %d", len(body), maxPayloadBytes)
	}
	return c.sendFrame(frameHeader{kind: k}, body)
}

// closeGracefully half-closes the connection, discards input until the peer closes or the deadline
// passes, and then closes. Closing with unread input would reset the connection, and the peer could
// lose the last data sent.
func (c *peerConn) closeGracefully(deadline time.Time) {
	c.raw.SetDeadline(deadline)
	if c.encrypter == nil {
		c.tls.CloseWrite()
	}
	if half, ok := c.raw.(interface{ CloseWrite() error }); ok {
		half.CloseWrite()
	}
	io.Copy(io.Discard, io.LimitReader(c.raw, maxDrainBytes))
	c.raw.Close()
}

// maxDrainBytes is the maximum input that closeGracefully discards.
const maxDrainBytes = 1 << 30

// sendWelcome completes the server side of the handshake with an accepted rank.
func (c *peerConn) sendWelcome(w welcomeMessage) error {
	if err := c.sendJSON(kindWelcome, w); err != nil {
		return err
	}
	return c.switchToFrameEncryption(false)
}

// helloMessage is the first frame that the dialing side sends.
type helloMessage struct {
	Job   string `json:"job"`
	Epoch uint64 `json:"epoch"`
	Rank  int    `json:"rank"`
	World int    `json:"world"`
	Addr  string `json:"addr,omitempty"` // sent to rank 0: address on which this rank listens for higher ranks
	Also  []int  `json:"also,omitempty"` // ranks that this rank is the proxy for
}

// welcomeMessage is the response to an accepted helloMessage.
type welcomeMessage struct {
	Rank       int      `json:"rank"`
	Addrs      []string `json:"addrs,omitempty"` // from rank 0: each rank's listen address; empty for rank 0 and for proxied ranks
	ProxyRanks []int    `json:"voice,omitempty"` // from rank 0: the member that represents each rank
}

// rejectMessage is the response to a rejected helloMessage.
type rejectMessage struct {
	Epoch uint64 `json:"epoch"` // epoch of the rejecting side
	Text  string `json:"text"`
}

// validateHello checks that h comes from a higher rank of the same job, epoch and world size.
func (c Config) validateHello(h helloMessage) error {
	switch {
	case h.Job != c.Job:
		return fmt.Errorf("rank %d of job %.100q tried to connect to %s", h.Rank, h.Job, c.describeAttempt())
	case h.Epoch < c.Epoch:
		return fmt.Errorf("rank %d of job %s has epoch %d, which has been replaced by epoch %d", h.Rank, h.Job, h.Epoch, c.Epoch)
	case h.Epoch > c.Epoch:
		return fmt.Errorf("rank %d of job %s has epoch %d, but tried to connect to the older epoch %d", h.Rank, h.Job, h.Epoch, c.Epoch)
	case h.World != c.World:
		return fmt.Errorf("rank %d has world size %d, but rank %d has world size %d", h.Rank, h.World, c.Rank, c.World)
	case h.Rank <= c.Rank || h.Rank >= c.World:
		return fmt.Errorf("rank %d connected to rank %d, which accepts only higher ranks within the world size of %d", h.Rank, c.Rank, c.World)
	}
	return c.validateProxiedRanks(h.Rank, h.Also)
}

// serverHandshake runs the server side of the TLS handshake and reads the peer's helloMessage. If
// the message is invalid, the error is both sent to the peer and returned.
func serverHandshake(ctx context.Context, c Config, conf *tls.Config, raw net.Conn) (*peerConn, helloMessage, error) {
	conn := tls.Server(&tlsRecordConn{Conn: raw}, conf)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, helloMessage{}, fmt.Errorf("connection from %s: %w", raw.RemoteAddr(), err)
	}
	l := newPeerConn(raw, conn)
	head, body, err := l.readFrame()
	if err != nil {
		return nil, helloMessage{}, fmt.Errorf("cannot read the hello message from %s: %w", raw.RemoteAddr(), err)
	}
	var h helloMessage
	if head.kind != kindHello {
		return nil, helloMessage{}, fmt.Errorf("the connection from %s did not start with a hello message", raw.RemoteAddr())
	}
	if err := json.Unmarshal(body, &h); err != nil {
		return nil, helloMessage{}, fmt.Errorf("invalid hello message from %s: %w", raw.RemoteAddr(), err)
	}
	if err := c.validateHello(h); err != nil {
		if l.sendJSON(kindReject, rejectMessage{Epoch: c.Epoch, Text: err.Error()}) == nil {
			l.closeGracefully(time.Now().Add(lingerTimeout))
		}
		return nil, helloMessage{}, err
	}
	l.rank = h.Rank
	return l, h, nil
}

// RefusedError reports that another rank rejected this rank's connection.
type RefusedError struct {
	By     int    // the rejecting rank
	Epoch  uint64 // epoch of the rejecting rank
	Mine   uint64
	Reason string
}

// Error returns a message that includes both epochs.
func (e *RefusedError) Error() string {
	return fmt.Sprintf("rank %d (epoch %d) rejected this rank (epoch %d): %s", e.By, e.Epoch, e.Mine, e.Reason)
}

// clientHandshake runs the client side of the TLS handshake, sends h and waits for the
// welcomeMessage.
func clientHandshake(ctx context.Context, c Config, conf *tls.Config, raw net.Conn, rank int, h helloMessage) (*peerConn, welcomeMessage, error) {
	stop := context.AfterFunc(ctx, func() { raw.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	conn := tls.Client(&tlsRecordConn{Conn: raw}, conf)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, welcomeMessage{}, err
	}
	l := newPeerConn(raw, conn)
	if err := l.sendJSON(kindHello, h); err != nil {
		return nil, welcomeMessage{}, err
	}
	head, body, err := l.readFrame()
	if err != nil {
		return nil, welcomeMessage{}, err
	}
	switch head.kind {
	case kindReject:
		var r rejectMessage
		if err := json.Unmarshal(body, &r); err != nil {
			return nil, welcomeMessage{}, fmt.Errorf("invalid rejection message: %w", err)
		}
		return nil, welcomeMessage{}, &RefusedError{By: rank, Epoch: r.Epoch, Mine: c.Epoch, Reason: r.Text}
	case kindWelcome:
		var w welcomeMessage
		if err := json.Unmarshal(body, &w); err != nil {
			return nil, welcomeMessage{}, fmt.Errorf("invalid welcome message: %w", err)
		}
		if w.Rank != rank {
			return nil, welcomeMessage{}, fmt.Errorf("connected to rank %d, expected rank %d", w.Rank, rank)
		}
		if !stop() {
			return nil, welcomeMessage{}, context.Cause(ctx) // the AfterFunc has expired the connection's deadline, or is about to
		}
		l.rank = rank
		return l, w, l.switchToFrameEncryption(true)
	}
	return nil, welcomeMessage{}, fmt.Errorf("received a frame of type %d instead of a welcome message", head.kind)
}
