package exec

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/procfs"
	"llmos/proto/util/ctxtime"
)

// Handle is the agent's reference to a task. Discarding a Handle does not affect the task.
type Handle struct {
	dir              string
	updates          chan Status // capacity 1; holds the latest status
	cancel           context.CancelFunc
	done             chan struct{}
	releaseStartSlot func() // called once the task no longer waits for the shim to start it, and when the Handle ends

	mu      sync.Mutex
	conn    *net.UnixConn  // nil between connections and after the exit
	pending controlRequest // the request that takes precedence so far; resent on each new connection
	err     error

	reloadsHosts bool // ReloadAllowedHosts was called; that request is also resent

	abortTimer  *time.Timer // set by the first stop or kill request
	abortedShim int         // PID of the shim if abortIfUnstarted has killed it
}

// Updates returns a channel that delivers the task's latest status. A new status replaces an unread
// status. The channel is closed after the status that contains the exit, or without such a status
// if Err is not nil.
func (h *Handle) Updates() <-chan Status { return h.updates }

// Err returns the reason why the Updates channel was closed without an exit: ErrShimDied,
// ErrStartAborted, ErrNotStarted if the shim rejected the task, or context.Canceled after Detach.
func (h *Handle) Err() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.err
}

// Release starts a task that is held at the start barrier. It does not wait.
func (h *Handle) Release() { h.sendRequest(controlRequest{Op: opRelease}) }

// Reject ends a task that is held at the start barrier, for a reason that is not the job's fault. It does not wait.
func (h *Handle) Reject(reason string) {
	h.sendRequest(controlRequest{Op: opFail, Reason: reason, Blameless: true})
}

// Stop sends the stop signal to the task, and kills the task after the grace period. It does not
// wait.
func (h *Handle) Stop() { h.sendRequest(controlRequest{Op: opStop}) }

// StopAfterPeerFailure is like Stop, for a task whose gang has lost another rank. Such a task may
// block in a collective operation forever, so the grace period lasts only while the task writes to
// the checkpoint directory.
func (h *Handle) StopAfterPeerFailure() { h.sendRequest(controlRequest{Op: opStop, PeerFailed: true}) }

// StopHung is like StopAfterPeerFailure, but first writes the task's stack traces to the task log.
func (h *Handle) StopHung() { h.sendRequest(controlRequest{Op: opStop, PeerFailed: true, Hung: true}) }

// Kill kills all processes of the task. It does not wait.
func (h *Handle) Kill() { h.sendRequest(controlRequest{Op: opKill}) }

// KillAndFail kills all processes of the task and records the task as Failed with the given reason,
// unless a stop was already requested. It does not wait.
func (h *Handle) KillAndFail(reason string) {
	h.sendRequest(controlRequest{Op: opFail, Reason: reason})
}

// StopAndFail is like Stop, but records the task as Failed with the given reason regardless of the
// exit code, unless a stop was already requested. It does not wait.
func (h *Handle) StopAndFail(reason string) {
	h.sendRequest(controlRequest{Op: opFail, Reason: reason, Graceful: true})
}

// Detach disconnects from the shim and waits for the Handle's goroutine to exit. The task keeps
// running.
func (h *Handle) Detach() {
	h.cancel()
	h.mu.Lock()
	if h.conn != nil {
		h.conn.Close()
	}
	h.mu.Unlock()
	<-h.done
}

func (h *Handle) sendRequest(o controlRequest) {
	defer signalShim(h.dir, unix.SIGCONT) // a suspended shim cannot handle requests
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.pending.isSupersededBy(o) {
		h.pending = o
	}
	if h.abortTimer == nil && (o.Op == opStop || o.Op == opKill) {
		h.abortTimer = time.AfterFunc(abortStartDelay, h.abortIfUnstarted)
	}
	h.sendPendingLocked()
}

// isSupersededBy reports whether the later request by should replace the pending request r. A
// request that kills immediately is never replaced, so the first reason is kept.
func (r controlRequest) isSupersededBy(by controlRequest) bool {
	if r.Op == opFail && r.Graceful {
		return by.Op == opKill || by.Op == opFail && !by.Graceful
	}
	return r.Op != opKill && r.Op != opFail && (r.Op == "" || by.Op != opRelease)
}

// signalShim sends a signal to the shim that has claimed the task in dir. It returns the shim's PID,
// or 0 if there is no such shim.
func signalShim(dir string, sig unix.Signal) (pid int) {
	var c shimClaim
	if found, err := readJSON(dir, claimFile, &c); err != nil || !found || c.Canceled || c.BootID != procfs.BootID() {
		return 0
	}
	_ = procfs.SignalIf(c.PID, sig, func() bool {
		stat, err := procfs.ReadStat(c.PID)
		if err == nil && stat.StartTicks == c.StartTicks {
			pid = c.PID
		}
		return pid != 0
	})
	return pid
}

// sendPendingLocked sends the pending request, if any. The caller must hold h.mu.
func (h *Handle) sendPendingLocked() {
	if h.pending.Op != "" {
		h.writeRequestLocked(h.pending)
	}
}

// writeRequestLocked sends a request if the shim is connected. The caller must hold h.mu.
func (h *Handle) writeRequestLocked(o controlRequest) {
	if h.conn == nil {
		return
	}
	line, err := json.Marshal(o)
	if err != nil {
		return
	}
	_ = h.conn.SetWriteDeadline(time.Now().Add(peerIOTimeout))
	_, _ = h.conn.Write(append(line, '\n')) // the reader detects a broken connection
}

func (h *Handle) publishStatus(s Status) {
	for {
		select {
		case h.updates <- s:
			return
		default:
		}
		select {
		case <-h.updates:
		default:
		}
	}
}

// newExitedHandle returns a Handle for a task that has already exited.
func newExitedHandle(dir string, e Exit) *Handle {
	h := &Handle{dir: dir, updates: make(chan Status, 1), cancel: func() {}, done: make(chan struct{})}
	h.publishStatus(Status{Exit: &e})
	close(h.updates)
	close(h.done)
	return h
}

// newHandle returns a Handle for a running task. After the task exits, a reusable shim returns to
// the pool.
func (d *Driver) newHandle(dir string, w *shimConn, release func()) *Handle {
	ctx, cancel := context.WithCancel(context.Background())
	h := &Handle{dir: dir, updates: make(chan Status, 1), cancel: cancel, done: make(chan struct{}), releaseStartSlot: release, conn: w.conn}
	go func() {
		defer release()
		defer close(h.done)
		defer close(h.updates)
		defer cancel()
		err := d.watchStatus(ctx, h, w)
		h.mu.Lock()
		h.err = err
		h.mu.Unlock()
	}()
	return h
}

// watchStatus reads statuses until the task's exit is known, reconnecting as needed.
func (d *Driver) watchStatus(ctx context.Context, h *Handle, w *shimConn) error {
	for w.conn != nil {
		lines := bufio.NewScanner(w.conn)
		last, ended := h.readStatuses(lines)
		h.mu.Lock()
		abortedShim := h.abortedShim
		h.mu.Unlock()
		if abortedShim != 0 && !ended {
			return d.finishAbort(ctx, h.dir, abortedShim)
		}
		if ended && w.pool != nil && abortedShim == 0 {
			w.pool.Recycle(w, lines, cgroup.NextGroupName(w.cgroup))
			return nil
		}
		w.conn.Close()
		if ended {
			return nil
		}
		next, err := d.reconnect(ctx, h.dir, last.Refused)
		if err != nil {
			return err
		}
		if next == nil {
			exit, err := ReadExit(h.dir)
			if err != nil {
				return err
			}
			h.publishStatus(Status{RecordDir: last.RecordDir, Identity: last.Identity, Progress: last.Progress, Metrics: last.Metrics, Checkpoints: last.Checkpoints, Exit: exit})
		}
		h.mu.Lock()
		w, h.conn = &shimConn{conn: next}, next
		if h.reloadsHosts {
			h.writeRequestLocked(controlRequest{Op: opReloadHosts})
		}
		h.sendPendingLocked()
		h.mu.Unlock()
		if ctx.Err() != nil && next != nil {
			next.Close() // Detach may have run before h.conn was set
		}
	}
	return nil
}

// reconnect connects to the shim again after a connection breaks. It returns nil, nil if the exit
// record exists. A nonempty refused is the shim's reason for rejecting the task, and results in
// ErrNotStarted unless another shim has claimed the task.
func (d *Driver) reconnect(ctx context.Context, dir, refused string) (*net.UnixConn, error) {
	for {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		conn, err := d.connectShim(ctx, dir)
		if err == nil || errors.Is(err, ErrShimDied) {
			return conn, err
		}
		delay := shimPollInterval
		if !errors.Is(err, errShimExiting) {
			if refused != "" {
				return nil, fmt.Errorf("%w: %s", ErrNotStarted, refused)
			}
			if errors.Is(err, ErrNotStarted) {
				return nil, err
			}
			d.cfg.Log.Warn("cannot determine the task's exit status yet", "dir", dir, "error", err)
			delay = reconnectDelay
		}
		_ = ctxtime.Sleep(ctx, delay)
	}
}

// readStatuses publishes the statuses from one connection. It returns the last status and whether
// the task has exited.
func (h *Handle) readStatuses(lines *bufio.Scanner) (last Status, ended bool) {
	lines.Buffer(make([]byte, 0, 4096), maxStatusBytes)
	for lines.Scan() {
		var s Status
		if json.Unmarshal(lines.Bytes(), &s) != nil {
			break
		}
		if last = s; s.Identity != nil || s.Ready || s.WaitReason != "" {
			h.releaseStartSlot()
		}
		if s.Refused != "" {
			break
		}
		h.publishStatus(s)
		if s.Exit != nil {
			ended = true
			break
		}
	}
	h.mu.Lock()
	h.conn = nil
	h.mu.Unlock()
	return last, ended
}
