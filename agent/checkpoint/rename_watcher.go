package checkpoint

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/inotify"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// RenameWatcher uses inotify to track entries that are renamed into a directory. In the
// subdirectories that are passed to Watch, it tracks only directories with a step.
type RenameWatcher struct {
	root       chunk.Root
	dir        string
	ownedRoot  io.Closer   // may be nil
	mustAttach atomic.Bool // dir may have appeared or disappeared

	events  *inotify.Reader
	changed chan struct{}
	done    sync.WaitGroup

	mu      sync.Mutex
	dirs    map[int32]string // the relative path for each watch descriptor
	renamed map[string]time.Time
	buf     [inotifyBufferBytes]byte
}

// inotifyBufferBytes fits 64 events with names of maximum length. maxInotifyReads such buffers
// exceed the kernel's event queue.
const (
	inotifyBufferBytes = 64 * inotify.MaxEventBytes
	maxInotifyReads    = 512
)

// maxWatchedDirs limits a task's share of the host's inotify watches.
const maxWatchedDirs = 64

// ancestorName marks the watch of an ancestor in RenameWatcher.dirs.
const ancestorName = ".."

// WatchRenames starts watching the directory dir under root. The task may create or replace dir later.
// root must stay open until Close.
func WatchRenames(root chunk.Root, dir string) (*RenameWatcher, error) {
	events, err := inotify.NewReader()
	if err != nil {
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w := &RenameWatcher{
		root:    root,
		dir:     dir,
		events:  events,
		changed: make(chan struct{}, 1),
		renamed: map[string]time.Time{},
		dirs:    map[int32]string{},
	}
	if err := w.attach(); err != nil {
		_ = events.Close()
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w.done.Go(func() {
		for w.events.WaitUntil(w.drainEvents) == nil {
			w.attachIfNeeded()
		}
	})
	return w, nil
}

// attach watches the directory, or else its nearest existing ancestor.
func (w *RenameWatcher) attach() error { return w.watchOrAwait(w.dir, ".") }

func (w *RenameWatcher) watchOrAwait(dir, name string) error {
	err := w.watchPath(dir, name)
	if !errors.Is(err, fs.ErrNotExist) || dir == path.Dir(dir) {
		return err
	}
	if err := w.watchOrAwait(path.Dir(dir), ancestorName); err != nil {
		return err
	}
	_ = w.watchPath(dir, name) // the task may have created dir before its parent was watched
	return nil
}

func (w *RenameWatcher) attachIfNeeded() {
	if w.mustAttach.Swap(false) {
		_ = w.attach() // the next scan calls Watch
	}
}

// OwnRoot makes Close also close the root.
func (w *RenameWatcher) OwnRoot(root io.Closer) { w.ownedRoot = root }

// Watch adds a subdirectory. Repeat the call to follow a directory that the task has replaced.
func (w *RenameWatcher) Watch(name string) error { return w.watchPath(path.Join(w.dir, name), name) }

func (w *RenameWatcher) watchPath(dir, name string) error {
	// O_NONBLOCK, because the directory could be a FIFO.
	dirFile, err := w.root.OpenFile(dir, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer dirFile.Close()
	return w.addWatch(dirFile, name)
}

func (w *RenameWatcher) addWatch(dirFile *os.File, name string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	mask := uint32(unix.IN_MOVED_TO | unix.IN_MOVED_FROM | unix.IN_DELETE | unix.IN_CREATE | unix.IN_ONLYDIR)
	if name == "." {
		mask |= unix.IN_CLOSE_WRITE
	} else if len(w.dirs) >= maxWatchedDirs {
		return unix.ENOSPC
	}
	// Watch through the file descriptor, because the name may refer to a different directory by
	// now.
	descriptor, err := w.events.AddWatch(fmt.Sprintf("/proc/self/fd/%d", dirFile.Fd()), mask)
	if err == nil {
		w.dirs[descriptor] = name
	}
	return err
}

// Changed returns a channel that is signaled when the directory may have changed.
func (w *RenameWatcher) Changed() <-chan struct{} { return w.changed }

// Renames returns the existing entries that were renamed into place, each with the time at which the
// watcher learned of the rename.
func (w *RenameWatcher) Renames() map[string]time.Time {
	w.drainEvents()
	w.attachIfNeeded()
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.renamed)
}

// Close stops the watcher. It does nothing if w is nil or already closed.
func (w *RenameWatcher) Close() {
	if w == nil {
		return
	}
	wasOpen := w.events.Close() == nil
	w.done.Wait()
	if wasOpen && w.ownedRoot != nil {
		w.ownedRoot.Close()
	}
}

// drainEvents processes pending inotify events and reports whether there were any.
func (w *RenameWatcher) drainEvents() (gotEvents bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed := false
	for range maxInotifyReads {
		batch := w.events.TryRead(w.buf[:])
		if len(batch) == 0 {
			break
		}
		changed = w.applyEvents(batch) || changed
		gotEvents = true
	}
	if changed {
		select {
		case w.changed <- struct{}{}:
		default:
		}
	}
	return gotEvents
}

// applyEvents applies the events in batch, and reports whether any of them is worth a scan.
func (w *RenameWatcher) applyEvents(batch inotify.Batch) (changed bool) {
	for event := range batch.Events() {
		mask := event.Mask
		name := event.Name
		dir := w.dirs[event.Watch]
		isTop := dir == "."
		switch {
		case mask&unix.IN_IGNORED != 0:
			delete(w.dirs, event.Watch)
			w.mustAttach.Store(true)
		case dir == ancestorName && !slices.Contains(strings.Split(w.dir, "/"), name):
			continue
		case dir == ancestorName:
			w.mustAttach.Store(true)
		case !isTop && mask&unix.IN_ISDIR == 0: // the file may be only a part of a save
			continue
		case mask&unix.IN_MOVED_TO != 0 && len(w.renamed) < maxScanEntries && (isTop || labelOfName(name) != savetree.NoStep):
			w.renamed[path.Join(dir, name)] = time.Now()
		case mask&(unix.IN_MOVED_FROM|unix.IN_DELETE|unix.IN_CREATE) != 0:
			delete(w.renamed, path.Join(dir, name))
		}
		changed = true
	}
	return changed
}
