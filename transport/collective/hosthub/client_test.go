package hosthub

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"llmos/transport/codec/gradient"
	"llmos/transport/collective"
)

// Client is a rank's connection to its host's hub. AllocateVector returns vectors in memory that is
// shared with the hub, so no data is copied. Every rank must make the same calls in the same order,
// one at a time. A Client is unusable after a call fails.
type Client struct {
	Ready readyMessage

	conn     *net.UnixConn
	rank     int
	world    int
	hubDone  chan error // result of the hub in this process, or nil if another rank runs the hub
	segments []*sharedSegment
	err      error
}

// newClient connects a rank to its host's hub. If runsHub is true, the rank first starts the hub in
// its own process.
func newClient(ctx context.Context, c config, runsHub bool) (*Client, error) {
	m := &Client{rank: c.Group.Rank, world: c.Group.World}
	if runsHub {
		h, err := Listen(c)
		if err != nil {
			return nil, err
		}
		m.hubDone = make(chan error, 1)
		go func() { m.hubDone <- h.Serve(context.WithoutCancel(ctx)) }()
	}
	if err := m.connect(ctx, c); err != nil {
		m.Close()
		return nil, fmt.Errorf("connect rank %d to its host's hub: %w", m.rank, err)
	}
	return m, nil
}

// connect dials the hub, retrying until the hub is listening, and waits until all ranks have
// joined.
func (cl *Client) connect(ctx context.Context, c config) error {
	name, err := socketName(c.Group.Key, c.Node)
	if err != nil {
		return err
	}
	timeout := c.Group.JoinWithin
	if timeout == 0 {
		timeout = time.Minute
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		cl.conn, err = net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: name, Net: "unixpacket"})
		if err == nil {
			break
		}
		retry := time.NewTimer(20 * time.Millisecond)
		select {
		case <-ctx.Done():
			retry.Stop()
			return fmt.Errorf("the hub is not listening: %w", err)
		case <-retry.C:
		}
	}
	if err := clientHandshake(cl.conn, c.Group.Key, uint32(cl.rank)); err != nil {
		return err
	}
	body, err := cl.awaitReply(ctx, statusReady)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, &cl.Ready)
}

// awaitReply reads the next packet from the hub.
func (cl *Client) awaitReply(ctx context.Context, want replyStatus) ([]byte, error) {
	stop := context.AfterFunc(ctx, func() { cl.conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	b := make([]byte, maxReplyBytes)
	n, err := cl.conn.Read(b)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil || n < 4:
		return nil, fmt.Errorf("the hub closed the connection: %w", errors.Join(err))
	}
	got, body := replyStatus(binary.LittleEndian.Uint32(b)), b[4:n]
	if got == statusError {
		var f errorReply
		if err := json.Unmarshal(body, &f); err != nil {
			return nil, fmt.Errorf("decode the hub's error reply: %w", err)
		}
		return nil, &AbortError{Rank: f.Rank, Text: f.Text}
	}
	if got != want {
		return nil, fmt.Errorf("the hub replied with status %d, want %d", got, want)
	}
	return body, nil
}

// AbortError is the reason why a hub aborted.
type AbortError struct {
	Rank int // the rank that caused the abort, or -1
	Text string
}

// Error returns the hub's message.
func (e *AbortError) Error() string { return e.Text }

// AllocateVector returns a zeroed vector of n elements in memory that is shared with the hub.
func (cl *Client) AllocateVector(n int) ([]float32, error) {
	if n < 1 || n > collective.ElementsMax {
		return nil, fmt.Errorf("AllocateVector() called with %d elements, want 1 to %d", n, uint64(collective.ElementsMax))
	}
	fd, err := createSharedMemory()
	if err != nil {
		return nil, fmt.Errorf("create shared memory: %w", err)
	}
	if err := unix.Ftruncate(fd, int64(4*n)); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("resize shared memory to %d bytes: %w", 4*n, err)
	}
	id := uint32(len(cl.segments) + 1)
	_, _, sent := cl.conn.WriteMsgUnix(request{Kind: kindMap, Segment: id, Count: uint64(4 * n)}.encode(), unix.UnixRights(fd), nil)
	s, err := mapSegment(fd, uint64(4*n))
	if err := errors.Join(sent, err); err != nil {
		return nil, fmt.Errorf("share %d bytes with the hub: %w", 4*n, err)
	}
	cl.segments = append(cl.segments, s)
	return s.floatsAt(0, uint64(n))
}

// createSharedMemory returns the file descriptor of an anonymous memory file.
func createSharedMemory() (memFD int, _ error) {
	fd, err := unix.MemfdCreate("llmos-collective", unix.MFD_CLOEXEC)
	if err == unix.ENOSYS || err == unix.EPERM { // memfd_create is missing before Linux 3.17, and a container runtime may block it.
		return createUnlinkedShmFile()
	}
	return fd, err
}

// createUnlinkedShmFile creates a file in /dev/shm, unlinks it, and returns its file descriptor. It
// is the fallback for memfd_create.
func createUnlinkedShmFile() (fd int, _ error) {
	f, err := os.CreateTemp("/dev/shm", "llmos-collective-")
	if err != nil {
		return -1, err
	}
	defer f.Close()
	if err := os.Remove(f.Name()); err != nil {
		return -1, err
	}
	return unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
}

// locateVector returns the shared memory segment that contains v, and the offset of v in it.
func (cl *Client) locateVector(v []float32) (segment uint32, offset uint64, err error) {
	at := uintptr(unsafe.Pointer(unsafe.SliceData(v)))
	for i, s := range cl.segments {
		from := uintptr(unsafe.Pointer(unsafe.SliceData(s.bytes)))
		if at >= from && at+uintptr(4*len(v)) <= from+uintptr(len(s.bytes)) {
			return uint32(i + 1), uint64(at - from), nil
		}
	}
	return 0, 0, errors.New("the vector does not come from AllocateVector")
}

// requestCollective sends a collective request to the hub and waits for the collective to finish.
func (cl *Client) requestCollective(ctx context.Context, r request, v, residual []float32) (err error) {
	if cl.err != nil {
		return cl.err
	}
	r.Kind, r.Count = kindCollective, uint64(len(v))
	if len(v) > 0 {
		if r.Segment, r.Offset, err = cl.locateVector(v); err != nil {
			return fmt.Errorf("locate the vector for %s: %w", r.Operation, err)
		}
	}
	if residual != nil {
		if r.ResidualSegment, r.ResidualOffset, err = cl.locateVector(residual); err != nil || len(residual) != len(v) {
			return fmt.Errorf("%s: the residual must be as long as the vector and come from AllocateVector", r.Operation)
		}
	}
	if _, err = cl.conn.Write(r.encode()); err == nil {
		_, err = cl.awaitReply(ctx, statusDone)
	} else if _, cause := cl.awaitReply(ctx, statusDone); cause != nil {
		err = cause // Report why the hub exited instead of the failed request's error.
	}
	cl.err = err
	return err
}

// AllReduce replaces v on every rank with the sum of all ranks' vectors. Data between hosts is
// encoded with codec, and residual accumulates the error of a lossy codec.
func (cl *Client) AllReduce(ctx context.Context, v []float32, codec gradient.Codec, residual []float32) error {
	return cl.requestCollective(ctx, request{Operation: opAllReduce, Codec: uint8(codec), Scale: 1}, v, residual)
}

// ReduceScatter splits v into one equal part per rank, and replaces this rank's part with the sum
// of that part over all ranks. The other parts are undefined afterwards.
func (cl *Client) ReduceScatter(ctx context.Context, v []float32) error {
	return cl.requestCollective(ctx, request{Operation: opReduceScatter, Scale: 1}, v, nil)
}

// AllGather splits v into one equal part per rank, and copies each rank's part to all ranks.
func (cl *Client) AllGather(ctx context.Context, v []float32) error {
	return cl.requestCollective(ctx, request{Operation: opAllGather}, v, nil)
}

// Broadcast replaces v with the root rank's vector.
func (cl *Client) Broadcast(ctx context.Context, root int, v []float32) error {
	return cl.requestCollective(ctx, request{Operation: opBroadcast, Root: uint32(root)}, v, nil)
}

// Barrier returns once every rank has called it.
func (cl *Client) Barrier(ctx context.Context) error {
	return cl.requestCollective(ctx, request{Operation: opBarrier}, nil, nil)
}

// leaveTimeout is how long a closing rank waits for the other ranks to disconnect.
const leaveTimeout = time.Second

// Close disconnects from the hub. Vectors from AllocateVector must not be used afterwards.
func (cl *Client) Close() error {
	if cl.conn != nil {
		if cl.err == nil {
			cl.conn.Write(request{Kind: kindLeave}.encode())
			cl.conn.SetReadDeadline(time.Now().Add(leaveTimeout))
			cl.conn.Read(make([]byte, maxReplyBytes))
		}
		cl.conn.Close()
	}
	for _, s := range cl.segments {
		s.close()
	}
	cl.segments = nil
	if cl.hubDone != nil && cl.conn != nil {
		<-cl.hubDone
	}
	return nil
}

// clientHandshake runs the rank's side of the handshake.
func clientHandshake(conn *net.UnixConn, secret []byte, rank uint32) error {
	_ = conn.SetDeadline(time.Now().Add(handshakeTimeout)) // a closed connection fails at the write
	defer conn.SetDeadline(time.Time{})
	key, err := deriveHandshakeKey(secret)
	if err != nil {
		return err
	}
	rankNonce := make([]byte, nonceBytes)
	rand.Read(rankNonce)
	if _, err := conn.Write(append(binary.LittleEndian.AppendUint32([]byte(handshakeMagic), rank), rankNonce...)); err != nil {
		return err
	}
	b := make([]byte, 128)
	n, err := conn.Read(b)
	if err != nil {
		return err
	}
	if n != nonceBytes+sha256.Size || !hmac.Equal(b[nonceBytes:n], handshakeMAC(key, "hub", rank, rankNonce, b[:nonceBytes])) {
		return errors.New("the process that listens on the collective hub's socket does not have the attempt's key")
	}
	_, err = conn.Write(handshakeMAC(key, "rank", rank, rankNonce, b[:nonceBytes]))
	return err
}

func (r request) encode() []byte {
	b := make([]byte, requestBytes)
	b[0], b[1], b[2] = byte(r.Kind), byte(r.Operation), r.Codec
	binary.LittleEndian.PutUint32(b[4:], r.Segment)
	binary.LittleEndian.PutUint64(b[8:], r.Offset)
	binary.LittleEndian.PutUint64(b[16:], r.Count)
	binary.LittleEndian.PutUint32(b[24:], r.ResidualSegment)
	binary.LittleEndian.PutUint32(b[28:], r.Root)
	binary.LittleEndian.PutUint64(b[32:], r.ResidualOffset)
	binary.LittleEndian.PutUint32(b[40:], math.Float32bits(r.Scale))
	return b
}
