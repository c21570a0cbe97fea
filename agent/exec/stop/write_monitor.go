package stop

import (
	"errors"
	"io/fs"
	"time"

	"llmos/agent/exec/diskusage"
	"llmos/agent/taskfs"
)

// writeScanInterval is the minimum time between scans of the checkpoint directory.
const writeScanInterval = 250 * time.Millisecond

// maxScannedFiles limits the number of entries examined in each scan.
const maxScannedFiles = 10_000

// writeMonitor detects writes to a directory tree by scanning the tree periodically.
type writeMonitor struct {
	open          func() (*taskfs.Dir, error)
	size          int64
	newestModTime time.Time // latest modification time in the tree
	lastChange    time.Time // when a scan last detected a change
}

func newWriteMonitor(open func() (*taskfs.Dir, error)) *writeMonitor {
	w := &writeMonitor{open: open, lastChange: time.Now()}
	w.idleDuration(w.lastChange)
	return w
}

// watchForIdle returns a channel that is closed once the directory has not changed for
// checkpointIdleTimeout. The scans run in their own goroutine until then, or until done is closed.
// A scan that hangs therefore delays nothing else.
func watchForIdle(open func() (*taskfs.Dir, error), done <-chan struct{}) <-chan struct{} {
	idle := make(chan struct{})
	go func() {
		for w := newWriteMonitor(open); ; {
			select {
			case <-done:
				return
			case <-time.After(writeScanInterval):
			}
			if w.idleDuration(time.Now()) > checkpointIdleTimeout {
				close(idle)
				return
			}
		}
	}()
	return idle
}

// idleDuration scans the directory and returns the time since the last detected write. A missing
// directory is idle. A directory that the shim may not scan is never idle, because the task may be
// saving there under a different path.
func (w *writeMonitor) idleDuration(now time.Time) time.Duration {
	var sum diskusage.Summary
	dir, err := w.open()
	if err == nil {
		sum = diskusage.SummarizeAsTask(dir, maxScannedFiles)
		dir.Close()
	}
	if errors.Is(err, fs.ErrPermission) || sum.Bytes != w.size || !sum.Newest.Equal(w.newestModTime) {
		w.size, w.newestModTime, w.lastChange = sum.Bytes, sum.Newest, now
	}
	return now.Sub(w.lastChange)
}
