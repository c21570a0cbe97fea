package ray

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

// An event is a one-byte message on the control connection between a worker and rank 0.
type event byte

// The events, in the order in which they occur.
const (
	headStarted   event = 'H' // sent by rank 0
	workerJoined  event = 'W' // sent by the worker
	commandExited event = 'X' // sent by rank 0
)

const (
	dialRetryDelay   = 200 * time.Millisecond
	handshakeTimeout = 30 * time.Second
	dismissTimeout   = 10 * time.Second
)

// controlConn is one end of a control connection.
type controlConn struct{ net.Conn }

func (c controlConn) send(e event) error {
	_, err := c.Write([]byte{byte(e)})
	return err
}

// waitFor reads the next event, which must be want. It closes the connection if ctx ends first.
func (c controlConn) waitFor(ctx context.Context, want event) error {
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var got [1]byte
	if _, err := io.ReadFull(c, got[:]); err != nil {
		return errors.Join(ctx.Err(), err)
	}
	if event(got[0]) != want {
		return fmt.Errorf("received event %q, but expected %q", got[0], want)
	}
	return nil
}

// dialHead connects to rank 0. It retries until ctx ends, because rank 0 may not have started yet.
func dialHead(ctx context.Context, group collective.Config) (controlConn, error) {
	conf, err := collective.TLS(group)
	if err != nil {
		return controlConn{}, err
	}
	addr := net.JoinHostPort(group.MasterAddr, strconv.Itoa(group.MasterPort))
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: handshakeTimeout}, Config: conf}
	for {
		conn, err := dialer.DialContext(ctx, "tcp", addr)
		if err == nil {
			return controlConn{conn}, nil
		}
		if ctxtime.Sleep(ctx, dialRetryDelay) != nil {
			return controlConn{}, fmt.Errorf("cannot connect to rank 0 at %s within %v: %w; check that the nodes can reach each other's task ports", addr, joinTimeout, err)
		}
	}
}

// workerSet holds the control connections of rank 0.
type workerSet struct {
	count   int           // number of workers in the attempt
	started chan struct{} // closed when the head accepts workers
	joins   chan controlConn
	joined  []controlConn
}

// listenForWorkers accepts the workers' connections for the lifetime of the process.
func listenForWorkers(group collective.Config) (*workerSet, error) {
	w := &workerSet{count: group.World - 1, started: make(chan struct{}), joins: make(chan controlConn, group.World)}
	if w.count == 0 {
		return w, nil
	}
	conf, err := collective.TLS(group)
	if err != nil {
		return nil, err
	}
	listener, err := net.Listen("tcp", ":"+strconv.Itoa(group.MasterPort))
	if err != nil {
		return nil, fmt.Errorf("cannot listen for the other ranks: %w", err)
	}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil { // for example, the process has too many open files
				time.Sleep(dialRetryDelay)
				continue
			}
			go w.admit(tls.Server(conn, conf))
		}
	}()
	return w, nil
}

// admit waits until the worker on conn has joined the cluster. It closes the connection of a peer
// that lacks the attempt's key. A worker that fails reports the failure as its own task's result.
func (w *workerSet) admit(conn *tls.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	if conn.HandshakeContext(ctx) != nil {
		conn.Close()
		return
	}
	<-w.started
	worker := controlConn{conn}
	if worker.send(headStarted) != nil || worker.waitFor(context.Background(), workerJoined) != nil {
		conn.Close()
		return
	}
	w.joins <- worker
}

// waitUntilJoined announces that the head has started, and waits for all workers.
func (w *workerSet) waitUntilJoined(ctx context.Context) error {
	close(w.started)
	for len(w.joined) < w.count {
		select {
		case worker := <-w.joins:
			w.joined = append(w.joined, worker)
		case <-ctx.Done():
			return fmt.Errorf("only %d of %d workers joined the Ray cluster within %v; see the logs of the other ranks", len(w.joined), w.count, joinTimeout)
		}
	}
	return nil
}

// dismiss ends the workers, and waits until they have closed their connections. A worker therefore
// never mistakes the end of the head for a failure.
func (w *workerSet) dismiss() {
	var all sync.WaitGroup
	for _, worker := range w.joined {
		all.Go(func() {
			_ = worker.SetDeadline(time.Now().Add(dismissTimeout))
			if worker.send(commandExited) == nil {
				_, _ = io.Copy(io.Discard, worker)
			}
		})
	}
	all.Wait()
}
