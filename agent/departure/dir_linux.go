package departure

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/ctxtime"
	"llmos/proto/util/inotify"
)

// fallbackPollInterval is how often the agent looks for a notice if inotify is unavailable.
const fallbackPollInterval = 500 * time.Millisecond

// Dir is the agent's side of the exchange.
type Dir struct{ path string }

// OpenDir creates the directory for the exchange, and deletes the notice of an earlier boot. An
// error is only logged, because the agent must supervise its tasks even if the disk is full.
func OpenDir(dataDir, bootID string, log *slog.Logger) Dir {
	d := Dir{filepath.Join(dataDir, dirName)}
	err := os.MkdirAll(d.path, 0o700)
	if err == nil && readJSON[string](d.path, bootFile) != bootID {
		err = removeIfExists(d.path, noticeFile)
		if err == nil {
			err = removeIfExists(d.path, progressFile)
		}
		if err == nil {
			err = writeJSON(d.path, bootFile, bootID)
		}
	}
	if err != nil {
		log.Warn("failed to prepare the directory for llmos agent leave", "error", err)
	}
	return d
}

// Notice returns the notice that is in effect at now, or the zero Notice.
func (d Dir) Notice(now time.Time) Notice {
	if n := readJSON[Notice](d.path, noticeFile); now.Before(n.Deadline.Add(Expiry)) {
		return n
	}
	return Notice{}
}

// WriteProgress publishes the progress to waiting commands.
func (d Dir) WriteProgress(p Progress) error { return writeJSON(d.path, progressFile, p) }

// Watch signals changed whenever a notice may have arrived, until ctx is canceled. changed must have
// a buffer. The first signal covers notices that arrived before the call.
func (d Dir) Watch(ctx context.Context, changed chan<- struct{}) {
	signal := func() {
		select {
		case changed <- struct{}{}:
		default:
		}
	}
	if events, err := inotify.NewReader(); err == nil {
		defer events.Close()
		_, err = events.AddWatch(d.path, unix.IN_MOVED_TO)
		defer context.AfterFunc(ctx, func() { _ = events.SetDeadline(time.Now()) })()
		for buf := make([]byte, 1024); err == nil; _, err = events.Read(buf) {
			signal()
		}
	}
	for ctxtime.Sleep(ctx, fallbackPollInterval) == nil {
		signal()
	}
}
