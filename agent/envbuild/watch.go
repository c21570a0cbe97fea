package envbuild

import (
	"io/fs"
	"path"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/envspec"
	"llmos/proto/util/inotify"
)

// maxObservedNames limits the memory for a build that creates and opens very many files.
const maxObservedNames = 1 << 20

// accessWatcher records which entries of a directory tree any process opens.
type accessWatcher struct {
	events   *inotify.Reader // nil if the tree cannot be watched
	dirs     map[int32]string
	accesses envspec.Accesses
	done     chan struct{}
}

// watchAccesses starts to watch the directories that exist below root now.
func watchAccesses(root string) *accessWatcher {
	w := &accessWatcher{dirs: map[int32]string{}, accesses: envspec.Accesses{Opened: map[string]bool{}, Unknown: true}, done: make(chan struct{})}
	var dirs []string // listed first, because a listing is an access
	err := filepath.WalkDir(root, func(dir string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			dirs = append(dirs, dir)
		}
		return err
	})
	if err != nil {
		return w
	}
	events, err := inotify.NewReader()
	if err != nil {
		return w
	}
	for _, dir := range dirs {
		id, err := events.AddWatch(dir, unix.IN_OPEN)
		if err != nil {
			_ = events.Close()
			return w
		}
		w.dirs[id] = path.Clean("." + strings.TrimPrefix(dir, root))
	}
	w.events = events
	w.accesses.Unknown = false
	go func() {
		defer close(w.done)
		buf := make([]byte, 64<<10)
		for {
			batch, err := events.Read(buf)
			if err != nil {
				return
			}
			w.record(batch)
		}
	}()
	return w
}

// record records the events that one read has returned.
func (w *accessWatcher) record(batch inotify.Batch) {
	for e := range batch.Events() {
		if e.Mask&unix.IN_Q_OVERFLOW != 0 || len(w.accesses.Opened) >= maxObservedNames {
			w.accesses.Unknown = true
		} else if e.Mask&unix.IN_OPEN != 0 {
			w.accesses.Opened[path.Join(w.dirs[e.Watch], e.Name)] = true
		}
	}
}

// stop ends the watch and returns the accesses.
func (w *accessWatcher) stop() envspec.Accesses {
	if w.events != nil {
		_ = w.events.SetDeadline(time.Now()) // never fails for a nonblocking descriptor
		<-w.done
		// A background process could keep the queue filled, so read only what the queue has now.
		if queued, err := w.events.QueuedBytes(); err == nil {
			w.record(w.events.TryRead(make([]byte, queued)))
		}
		_ = w.events.Close()
	}
	return w.accesses
}
