package exec

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/proto/util/ctxtime"
)

// This file ends a task whose start is blocked. See "Hung mounts" in DESIGN.md.

// abortStartDelay is how long a shim can take to end a stopped task that has not started.
const abortStartDelay = 10 * time.Second

// ErrStartAborted means that the agent killed the shim of a stopped task that had not started. The
// task has no processes.
var ErrStartAborted = errors.New("the task was stopped while its start was blocked")

// PreventStart reports whether no shim can ever start the task in dir, and ensures that if possible.
func PreventStart(dir string) bool {
	held, won, err := tryClaim(dir, shimClaim{Canceled: true, BootID: procfs.BootID(), PID: os.Getpid()})
	if won {
		held.Close()
	}
	return won && err == nil
}

// abortIfUnstarted kills the shim if the task has neither started nor exited.
func (h *Handle) abortIfUnstarted() {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, err := os.Lstat(filepath.Join(h.dir, identityFile))
	if h.conn == nil || !errors.Is(err, os.ErrNotExist) || HasExited(h.dir) {
		return
	}
	if h.abortedShim = signalShim(h.dir, unix.SIGKILL); h.abortedShim != 0 {
		h.conn.Close() // a thread that the kernel cannot interrupt keeps the shim's end open
	}
}

// finishAbort waits until the task of an aborted shim has no processes. It does not wait for the shim,
// which can never run again and has no device open.
func (d *Driver) finishAbort(ctx context.Context, dir string, shimPID int) error {
	for {
		err := d.cleanUpDeadShim(dir, shimPID)
		if err == nil {
			return ErrStartAborted
		}
		d.cfg.Log.Warn("cannot end a task whose start is blocked yet", "dir", dir, "error", err)
		if err := ctxtime.Sleep(ctx, reconnectDelay); err != nil {
			return err
		}
	}
}
