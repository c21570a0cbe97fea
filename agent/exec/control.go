package exec

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// The control connection carries JSON lines: requests from the agent to the shim, and statuses in
// the other direction. The first connection is the socket that the shim inherits. A restarted agent
// connects to a Unix socket in the task directory. Closing a connection does not affect the task.

// controlRequest is a request from the agent to a shim.
type controlRequest struct {
	Op         string `json:"op"`                  // an op constant, such as opStop
	Reason     string `json:"reason,omitempty"`    // opFail: the failure reason
	Graceful   bool   `json:"gentle,omitempty"`    // opFail: send the stop signal and allow the grace period before killing
	Blameless  bool   `json:"blameless,omitempty"` // opFail: the failure of a task that has not started uses no retry
	RecordDir  string `json:"record,omitempty"`    // opContinueAsTask: the directory of the new task
	PeerFailed bool   `json:"bereft,omitempty"`    // opStop: end the grace period once checkpoint writes stop
	Hung       bool   `json:"hung,omitempty"`      // opStop: first write stack traces to the task log

	oom bool // opFail: the shim itself detected an OOM kill
}

const (
	opRelease        = "begin"
	opContinueAsTask = "next"
	opReloadHosts    = "hosts"
	opStop           = "stop"
	opKill           = "kill"
	opFail           = "end"
)

// progressInterval is the minimum interval between statuses that differ only in progress.
const progressInterval = 200 * time.Millisecond

// maxStatusBytes limits the length of a status line.
const maxStatusBytes = 64 << 10

// withShortSocketPath calls f with a short alias for dir/name, because socket paths are limited to
// 107 bytes. The alias is valid only during the call.
func withShortSocketPath(dir, name string, f func(path string) error) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return f(fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), name))
}

// listenUnixInDir listens on the socket dir/name. The network is "unix" or "unixpacket".
func listenUnixInDir(dir, network, name string) (*net.UnixListener, error) {
	var l *net.UnixListener
	err := withShortSocketPath(dir, name, func(path string) (err error) {
		l, err = net.ListenUnix(network, &net.UnixAddr{Name: path, Net: network})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listen for the agent on %s: %w", name, err)
	}
	l.SetUnlinkOnClose(false) // the short path is invalid by the time of Close
	return l, os.Chmod(filepath.Join(dir, name), 0o600)
}

// dialUnixInDir connects to the socket dir/name.
func dialUnixInDir(dir, network, name string) (*net.UnixConn, error) {
	var c *net.UnixConn
	err := withShortSocketPath(dir, name, func(path string) (err error) {
		c, err = net.DialUnix(network, nil, &net.UnixAddr{Name: path, Net: network})
		return err
	})
	return c, err
}

// isTrustedPeer reports whether the peer runs as the current user or as root.
func isTrustedPeer(c *net.UnixConn) bool {
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	allowed := false
	err = raw.Control(func(fd uintptr) {
		cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		allowed = err == nil && (cred.Uid == 0 || int(cred.Uid) == os.Geteuid())
	})
	return err == nil && allowed
}

// statusBroadcaster holds the task's status and sends updates to the subscribed connections.
type statusBroadcaster struct {
	mu           sync.Mutex
	status       Status
	changed      chan struct{} // closed on the next change
	urgentChange chan struct{} // closed on the next urgent change
	closing      bool
	wg           sync.WaitGroup // counts subscribed connections
}

func newStatusBroadcaster() *statusBroadcaster {
	return &statusBroadcaster{changed: make(chan struct{}), urgentChange: make(chan struct{})}
}

// update applies f to the status. Urgent changes are sent immediately; other changes are rate
// limited.
func (b *statusBroadcaster) update(urgent bool, f func(*Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f(&b.status)
	b.notifyLocked(urgent)
}

func (b *statusBroadcaster) notifyLocked(urgent bool) {
	close(b.changed)
	b.changed = make(chan struct{})
	if urgent {
		close(b.urgentChange)
		b.urgentChange = make(chan struct{})
	}
}

// close sends the latest status to every subscriber and waits for the subscriptions to end.
func (b *statusBroadcaster) close() {
	b.mu.Lock()
	b.closing = true
	b.notifyLocked(true)
	b.mu.Unlock()
	b.wg.Wait()
}

// isClosed reports whether close was called, which means that the task has ended.
func (b *statusBroadcaster) isClosed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.closing
}

// serveConn streams statuses to c and passes requests from c to handle, until b is closed or the
// peer disconnects. It does not block.
func (b *statusBroadcaster) serveConn(c net.Conn, handle func(controlRequest)) {
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		lines := bufio.NewScanner(c)
		for lines.Scan() {
			var o controlRequest
			if json.Unmarshal(lines.Bytes(), &o) == nil {
				handle(o)
			}
		}
	}()
	b.subscribe(c, gone, func() { c.Close() })
}

// subscribe streams statuses to c in the background until b or gone is closed, and then calls end.
// The caller is responsible for reading requests from c.
func (b *statusBroadcaster) subscribe(c net.Conn, gone <-chan struct{}, end func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closing {
		end()
		return
	}
	b.wg.Go(func() {
		defer end()
		b.streamStatus(c, gone)
	})
}

// streamStatus writes the status to c on every change. Non-urgent changes are written at most once
// per progressInterval.
func (b *statusBroadcaster) streamStatus(c net.Conn, gone <-chan struct{}) {
	for {
		b.mu.Lock()
		s, changed, alarm, closing := b.status, b.changed, b.urgentChange, b.closing
		b.mu.Unlock()
		line, err := json.Marshal(s)
		if err != nil {
			return
		}
		sent := time.Now()
		_ = c.SetWriteDeadline(sent.Add(peerIOTimeout))
		if len(line) > len("{}") { // do not wake the agent for an empty status
			_, err = c.Write(append(line, '\n'))
		}
		if err != nil || closing {
			return
		}
		select {
		case <-gone:
			return
		case <-changed:
		}
		select {
		case <-gone:
			return
		case <-alarm:
		case <-time.After(time.Until(sent.Add(progressInterval))):
		}
	}
}
