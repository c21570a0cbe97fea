package docker

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"llmos/agent/exec/starterror"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// markUnreachable classifies err as a transient failure to reach the runtime. A nil error or
// context.Canceled is returned unchanged.
func markUnreachable(err error) error {
	if errors.Is(err, context.Canceled) {
		return err
	}
	return starterror.Wrap(starterror.Runtime, true, err)
}

// WatchDisconnect opens a connection, pings the daemon and then leaves the connection idle. The
// returned channel is closed when the daemon drops the connection, by exiting or ceasing to serve,
// or when ctx is done.
func (c *Client) WatchDisconnect(ctx context.Context) (gone <-chan struct{}, err error) {
	r, err := c.newRequest(ctx, http.MethodGet, "/_ping", nil, nil)
	if err != nil {
		return nil, err
	}
	conn, err := c.dial(ctx)
	if err != nil {
		return nil, markUnreachable(err)
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	buffered := bufio.NewReader(conn)
	var resp *http.Response
	if err = r.Write(conn); err == nil {
		resp, err = http.ReadResponse(buffered, r)
	}
	if err == nil {
		_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxResponseBytes))
	}
	if err != nil {
		stop()
		conn.Close()
		return nil, markUnreachable(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer conn.Close()
		defer stop()
		if resp.Close { // a proxy closes every connection, so a close does not indicate a daemon exit
			<-ctx.Done()
			return
		}
		_, _ = buffered.ReadByte() // blocks until the connection closes
	}()
	return ended, nil
}

// Bounds of the exponential backoff between attempts to reconnect to the daemon.
const (
	minReconnectDelay = 50 * time.Millisecond
	maxReconnectDelay = time.Second
)

// DaemonMonitor tracks whether the runtime's daemon is reachable. It is safe for concurrent use.
type DaemonMonitor struct {
	client *Client
	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	done   chan struct{}

	mu           sync.Mutex
	disconnected <-chan struct{} // closed when the idle connection ends; nil if not connected
	downSince    time.Time       // when the daemon became unreachable; zero while connected

	liveRestore bool // containers keep running while the daemon is down
}

// MonitorDaemon starts monitoring the daemon. Call DaemonMonitor.Close to stop.
func (c *Client) MonitorDaemon() *DaemonMonitor {
	ctx, cancel := context.WithCancel(context.Background())
	p := &DaemonMonitor{client: c, ctx: ctx, cancel: cancel, done: make(chan struct{}), downSince: time.Now()}
	if gone, err := c.WatchDisconnect(ctx); err == nil {
		p.setConnState(gone, time.Time{})
	}
	go p.reconnectLoop(ctx)
	return p
}

// liveRestoreCheckDelay is how long a container runs before the monitor checks whether live restore
// is enabled. Docker runs several programs to serve /info, which would delay the container's start.
// Short-lived containers do not need the check.
const liveRestoreCheckDelay = 2 * time.Second

// ContainerStarted schedules the live restore check. Call it once the container is running.
func (m *DaemonMonitor) ContainerStarted() {
	if m != nil {
		time.AfterFunc(liveRestoreCheckDelay, m.checkLiveRestore)
	}
}

func (m *DaemonMonitor) checkLiveRestore() {
	info, _ := m.client.Info(m.ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.liveRestore = info.LiveRestoreEnabled
}

// Close stops the monitor.
func (m *DaemonMonitor) Close() {
	if m == nil {
		return
	}
	m.cancel()
	<-m.done
}

func (m *DaemonMonitor) reconnectLoop(ctx context.Context) {
	defer close(m.done)
	m.mu.Lock()
	gone := m.disconnected
	retry := backoff.New(minReconnectDelay, maxReconnectDelay)
	m.mu.Unlock()
	for ctx.Err() == nil {
		if gone != nil {
			<-gone
			m.setConnState(nil, time.Now())
			retry.Reset()
		}
		_ = ctxtime.Sleep(ctx, retry.Next())
		next, err := m.client.WatchDisconnect(ctx)
		if gone = next; err == nil {
			m.setConnState(gone, time.Time{})
		}
	}
}

func (m *DaemonMonitor) setConnState(gone <-chan struct{}, since time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.disconnected, m.downSince = gone, since
}

// DaemonState is the state of the daemon just after a container exits. The state indicates whether
// a daemon shutdown caused the exit.
type DaemonState int

// Daemon states.
const (
	DaemonRunning     DaemonState = iota // reachable; stops containers only on request
	DaemonStopping                       // shutting down or recently exited, which stops the containers
	DaemonUnreachable                    // unresponsive, down for longer than daemonShutdownWindow, or down with live restore
)

// daemonShutdownWindow is how long after a disconnect a container's exit is attributed to the
// daemon's shutdown. Docker allows 10 s for containers to stop and 15 s for the whole shutdown.
const daemonShutdownWindow = 20 * time.Second

// State returns the current state of the daemon. If the daemon does not respond within timeout, the
// result is DaemonUnreachable. A nil DaemonMonitor returns DaemonRunning.
func (m *DaemonMonitor) State(timeout time.Duration) DaemonState {
	if m == nil {
		return DaemonRunning
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	since, leaving := m.isDownOrStopping(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case !leaving:
		return DaemonRunning
	case ctx.Err() != nil || m.liveRestore || time.Since(since) > daemonShutdownWindow:
		return DaemonUnreachable
	}
	return DaemonStopping
}

// isDownOrStopping reports whether the daemon is down or shutting down, and since when. The check
// opens a new connection, because Docker accepts no new connections while stopping containers but
// keeps existing connections open until the daemon exits.
func (m *DaemonMonitor) isDownOrStopping(ctx context.Context) (since time.Time, leaving bool) {
	m.mu.Lock()
	gone, since := m.disconnected, m.downSince
	m.mu.Unlock()
	if gone == nil {
		return since, true
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answered := make(chan error, 1)
	go func() {
		_, err := m.client.WatchDisconnect(ctx)
		answered <- err
	}()
	select {
	case err := <-answered:
		if err != nil {
			return time.Now(), true
		}
	case <-gone:
	}
	select {
	case <-gone: // the daemon may have restarted in time to accept the new connection
		return time.Now(), true
	default:
		return time.Time{}, false
	}
}
