package taskattach

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file forwards local connections to a port of a running task.

// Limits and timeouts of a Tunnel. A notebook page opens dozens of connections, most of which are
// idle.
const (
	maxTunnelConnections   = 1000
	smallReadBufferSize    = 2 << 10          // initial size, to keep idle connections cheap
	largeReadBufferSize    = 32 << 10         // used once a read fills the small buffer
	tunnelConnectTimeout   = 60 * time.Second // for an unreachable cluster; then the connection is closed
	tunnelRetryDelay       = 500 * time.Millisecond
	unreachableNoticeDelay = 3 * time.Second // needed because OpenStream blocks until a server responds
	minErrorReportInterval = time.Second     // between calls of OnError
)

// Tunnel forwards the connections of a listener to one port of a task.
type Tunnel struct {
	Listener   net.Listener
	OpenStream func(ctx context.Context) (pb.ClusterService_ForwardClient, error)
	Start      *pb.ForwardStart
	OnError    func(err error)   // called when a connection fails
	OnStatus   func(text string) // called when the cluster's reachability changes

	slots       chan struct{}
	mu          sync.Mutex
	lastErrorAt time.Time
	unreachable bool // the last attempt did not reach the cluster
}

// Serve accepts and forwards connections until ctx is canceled. The listener stays open while the
// cluster is unreachable.
func (t *Tunnel) Serve(ctx context.Context) {
	defer context.AfterFunc(ctx, func() { t.Listener.Close() })()
	t.slots = make(chan struct{}, maxTunnelConnections)
	var all sync.WaitGroup
	defer all.Wait()
	for {
		conn, err := t.Listener.Accept()
		if err != nil {
			return
		}
		select {
		case t.slots <- struct{}{}:
		default:
			conn.Close()
			t.reportErrorRateLimited(fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "rejected a new connection: the limit of %d open connections to port %d was reached", maxTunnelConnections, t.Start.Port).
				Hint("close some connections, or run a second llmos forward command"))
			continue
		}
		all.Go(func() {
			defer func() { <-t.slots }()
			defer conn.Close()
			if err := t.ForwardConn(ctx, conn.(*net.TCPConn)); err != nil && ctx.Err() == nil {
				t.reportErrorRateLimited(err)
			}
		})
	}
}

// reportErrorRateLimited calls OnError at most once per minErrorReportInterval, because a web
// page's many connections tend to fail together.
func (t *Tunnel) reportErrorRateLimited(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); now.Sub(t.lastErrorAt) >= minErrorReportInterval {
		t.lastErrorAt = now
		t.OnError(err)
	}
}

// setReachable records whether the cluster is reachable and calls OnStatus on a change.
func (t *Tunnel) setReachable(reachable bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.unreachable != !reachable {
		t.unreachable = !reachable
		t.OnStatus(map[bool]string{true: "reconnected to the cluster", false: "lost the connection to the cluster; the local port stays open, and forwarding resumes after reconnecting"}[reachable])
	}
}

// HalfCloseConn is a connection whose write side can be closed separately.
type HalfCloseConn interface {
	io.ReadWriteCloser
	CloseWrite() error
}

// ForwardConn connects conn to the task's port and copies data in both directions until both sides
// have closed.
func (t *Tunnel) ForwardConn(ctx context.Context, conn HalfCloseConn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	stream, err := t.connectWithRetry(ctx)
	if err != nil {
		return err
	}
	go copyConnToStream(stream, conn)
	for {
		out, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case fault.Kind(fault.Crossed(err, true)) == pb.ErrorKind_ERROR_KIND_UNKNOWN:
			t.setReachable(false) // a later connection detects the recovery
			return nil
		case err != nil:
			return fault.Crossed(err, false)
		case out.GetDataEnd():
			_ = conn.CloseWrite()
			continue
		}
		if _, err := conn.Write(out.GetData()); err != nil {
			return fmt.Errorf("cannot write to the local connection: %w", err)
		}
	}
}

// connectWithRetry opens a stream to the task's port. While the cluster is unreachable, it retries
// for up to tunnelConnectTimeout.
func (t *Tunnel) connectWithRetry(ctx context.Context) (pb.ClusterService_ForwardClient, error) {
	until := time.Now().Add(tunnelConnectTimeout)
	late := time.AfterFunc(unreachableNoticeDelay, func() { t.setReachable(false) })
	defer late.Stop()
	for {
		stream, err := t.OpenStream(ctx)
		if err == nil {
			late.Stop()
			err = stream.Send(&pb.ForwardInput{Input: &pb.ForwardInput_Start{Start: t.Start}})
		}
		if err == nil || errors.Is(err, io.EOF) {
			_, err = stream.Recv() // the first message confirms the connection
		}
		if err = fault.Crossed(err, true); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNKNOWN {
			t.setReachable(true)
			return stream, err
		}
		t.setReachable(false)
		if time.Now().After(until) {
			return nil, err
		}
		if ctxtime.Sleep(ctx, tunnelRetryDelay) != nil {
			return nil, err
		}
	}
}

// copyConnToStream copies conn to stream and then half-closes the stream.
func copyConnToStream(stream pb.ClusterService_ForwardClient, conn io.Reader) {
	for buf := make([]byte, smallReadBufferSize); ; {
		n, err := conn.Read(buf)
		if n > 0 && stream.Send(&pb.ForwardInput{Input: &pb.ForwardInput_Data{Data: append([]byte(nil), buf[:n]...)}}) != nil {
			return
		}
		if err != nil {
			_ = stream.Send(&pb.ForwardInput{Input: &pb.ForwardInput_DataEnd{DataEnd: true}})
			_ = stream.CloseSend()
			return
		}
		if n == smallReadBufferSize {
			buf = make([]byte, largeReadBufferSize)
		}
	}
}
