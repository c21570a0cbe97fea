package gateway

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// relayMessageBytes limits the data in one message to an agent.
const relayMessageBytes = 32 << 10

// A RelayFunc opens a stream that leads to the agent of the replica that start names. The function
// may complete start, which the gateway then sends as the first message. The stream ends when ctx is
// canceled.
type RelayFunc func(ctx context.Context, start *pb.ForwardStart) (pb.ClusterService_ConnectReplicaClient, error)

// relayedConn is a connection to a replica through the replica's agent. Each direction passes through
// a pipe, which provides the deadlines that a gRPC stream lacks.
type relayedConn struct {
	net.Conn          // the pipe from which the gateway reads
	out      net.Conn // the pipe to which the gateway writes
	cancel   context.CancelFunc

	unread  atomic.Int64          // bytes that have arrived and have not been read
	readErr atomic.Pointer[error] // set when no more data will arrive
}

// dialRelayed connects to the port of addr on a replica. Like a direct connection, it fails with
// ECONNREFUSED if the replica does not listen.
func dialRelayed(ctx context.Context, open RelayFunc, replicaID, addr string) (net.Conn, error) {
	_, portText, _ := net.SplitHostPort(addr)
	port, _ := strconv.Atoi(portText) // the server rejects port 0
	ctx, stop := context.WithTimeout(ctx, dialTimeout)
	defer stop()
	streamCtx, cancel := context.WithCancel(context.Background())
	detach := context.AfterFunc(ctx, cancel)
	stream, err := startRelay(streamCtx, open, &pb.ForwardStart{JobId: replicaID, Port: int32(port)})
	if !detach() {
		err = ctx.Err()
	}
	if err != nil {
		cancel()
		return nil, fmt.Errorf("cannot connect through the node's agent: %w", err)
	}
	in, inWriter := net.Pipe()
	out, outReader := net.Pipe()
	c := &relayedConn{Conn: in, out: out, cancel: cancel}
	go c.receive(stream, inWriter)
	go sendToRelay(stream, outReader)
	return c, nil
}

// startRelay opens a stream and waits until the agent has connected to the replica.
func startRelay(ctx context.Context, open RelayFunc, start *pb.ForwardStart) (pb.ClusterService_ConnectReplicaClient, error) {
	stream, err := open(ctx, start)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(&pb.ForwardInput{Input: &pb.ForwardInput_Start{Start: start}}) // Recv returns the error
	if _, err = stream.Recv(); err == nil {
		return stream, nil
	}
	if f := fault.From(err).Fault; f.Kind == pb.ErrorKind_ERROR_KIND_NOT_FOUND || f.Field == "port" {
		return nil, syscall.ECONNREFUSED
	}
	return nil, err
}

// receive copies the replica's data to the pipe until the data ends or the connection is closed.
func (c *relayedConn) receive(stream pb.ClusterService_ConnectReplicaClient, pipe net.Conn) {
	defer pipe.Close()
	for {
		m, err := stream.Recv()
		if err == nil && m.GetDataEnd() {
			err = io.EOF
		}
		if err == nil {
			c.unread.Add(int64(len(m.GetData())))
			_, err = pipe.Write(m.GetData())
		}
		if err != nil {
			c.readErr.Store(&err)
			return
		}
	}
}

// sendToRelay copies the gateway's data from the pipe to the replica.
func sendToRelay(stream pb.ClusterService_ConnectReplicaClient, pipe net.Conn) {
	defer pipe.Close()
	buf := make([]byte, relayMessageBytes)
	for {
		n, err := pipe.Read(buf)
		if err != nil {
			_ = stream.CloseSend()
			return
		}
		if stream.Send(&pb.ForwardInput{Input: &pb.ForwardInput_Data{Data: bytes.Clone(buf[:n])}}) != nil {
			return
		}
	}
}

// isIdle reports whether the connection is open and has no unread data.
func (c *relayedConn) isIdle() bool { return c.readErr.Load() == nil && c.unread.Load() == 0 }

// Read returns io.EOF only if the replica closed the connection. A broken stream is another error,
// so that a truncated response does not appear complete.
func (c *relayedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.unread.Add(-int64(n))
	if errors.Is(err, io.EOF) {
		err = *c.readErr.Load()
	}
	return n, err
}

func (c *relayedConn) Write(b []byte) (int, error) { return c.out.Write(b) }

// CloseWrite closes the direction to the replica.
func (c *relayedConn) CloseWrite() error { return c.out.Close() }

// Close makes the agent close its connection to the replica, which cancels a running request.
func (c *relayedConn) Close() error {
	c.cancel()
	_ = c.out.Close()
	return c.Conn.Close()
}

func (c *relayedConn) SetWriteDeadline(t time.Time) error { return c.out.SetWriteDeadline(t) }

func (c *relayedConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}
