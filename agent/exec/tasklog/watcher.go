package tasklog

import (
	"context"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/inotify"
)

// fallbackPollInterval is the polling interval of a Watcher when inotify is unavailable.
const fallbackPollInterval = 200 * time.Millisecond

// Watcher notifies a log follower when a task's log grows or the task exits. It does not read the
// log.
type Watcher struct {
	events  *inotify.Reader // nil if the Watcher polls instead
	changed chan struct{}
	done    chan struct{}
}

// NewWatcher starts watching the task directory dir and the log directory log. Create the Watcher
// before the first read so that no write is missed.
func NewWatcher(dir, log string) *Watcher {
	w := &Watcher{changed: make(chan struct{}, 1), done: make(chan struct{})}
	w.events = watchTaskDirs(dir, log)
	go w.run()
	return w
}

// watchTaskDirs returns a reader for the events of both directories, or nil if either directory
// cannot be watched.
func watchTaskDirs(dir, log string) *inotify.Reader {
	events, err := inotify.NewReader()
	if err != nil {
		return nil
	}
	const grows = unix.IN_MODIFY | unix.IN_CREATE | unix.IN_MOVED_TO
	_, err = events.AddWatch(log, grows)
	if err == nil {
		_, err = events.AddWatch(dir, unix.IN_MOVED_TO|unix.IN_DELETE_SELF)
	}
	if err != nil {
		_ = events.Close()
		return nil
	}
	return events
}

func (w *Watcher) run() {
	defer close(w.done)
	if w.events == nil {
		return
	}
	buf := make([]byte, 4096)
	for {
		if _, err := w.events.Read(buf); err != nil {
			return
		}
		select {
		case w.changed <- struct{}{}:
		default:
		}
	}
}

// Wait blocks until the log or task may have changed since the previous Wait. It returns ctx.Err()
// if ctx is done first.
func (w *Watcher) Wait(ctx context.Context) error {
	var timer <-chan time.Time
	if w.events == nil {
		t := time.NewTimer(fallbackPollInterval)
		defer t.Stop()
		timer = t.C
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-w.changed:
	case <-timer:
	}
	return nil
}

// Close stops watching and waits for the Watcher's goroutine to exit.
func (w *Watcher) Close() error {
	if w.events != nil {
		_ = w.events.Close()
	}
	<-w.done
	return nil
}
