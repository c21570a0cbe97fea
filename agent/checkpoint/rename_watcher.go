package checkpoint

import (
	"bytes"
	"cmp"
	"encoding/binary"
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
	"syscall"
	"time"

	"golang.org/x/sys/unix"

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

	events  *os.File
	raw     syscall.RawConn // raw connection of the events file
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
	inotifyBufferBytes = 64 * (unix.SizeofInotifyEvent + unix.NAME_MAX + 1)
	maxInotifyReads    = 512
)

// maxWatchedDirs limits a task's share of the host's inotify watches.
const maxWatchedDirs = 64

// ancestorName marks the watch of an ancestor in RenameWatcher.dirs.
const ancestorName = ".."

// WatchRenames starts watching the directory dir under root. The task may create or replace dir later.
// root must stay open until Close.
func WatchRenames(root chunk.Root, dir string) (*RenameWatcher, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w := &RenameWatcher{root: root, dir: dir, events: os.NewFile(uintptr(fd), "inotify"), changed: make(chan struct{}, 1), renamed: map[string]time.Time{}, dirs: map[int32]string{}}
	if w.raw, err = w.events.SyscallConn(); err == nil {
		err = w.attach()
	}
	if err != nil {
		w.events.Close()
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w.done.Go(func() {
		for w.raw.Read(w.drainEvents) == nil {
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
	controlErr := w.raw.Control(func(fd uintptr) { err = w.addWatch(int(fd), dirFile, name) })
	return cmp.Or(controlErr, err)
}

func (w *RenameWatcher) addWatch(fd int, dirFile *os.File, name string) error {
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
	descriptor, err := unix.InotifyAddWatch(fd, fmt.Sprintf("/proc/self/fd/%d", dirFile.Fd()), mask)
	if err == nil {
		w.dirs[int32(descriptor)] = name
	}
	return err
}

// Changed returns a channel that is signaled when the directory may have changed.
func (w *RenameWatcher) Changed() <-chan struct{} { return w.changed }

// Renames returns the existing entries that were renamed into place, each with the time at which the
// watcher learned of the rename.
func (w *RenameWatcher) Renames() map[string]time.Time {
	_ = w.raw.Control(func(fd uintptr) { w.drainEvents(fd) })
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
func (w *RenameWatcher) drainEvents(fd uintptr) (gotEvents bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed := false
	for range maxInotifyReads {
		n, err := unix.Read(int(fd), w.buf[:])
		if err != nil || n <= 0 {
			break
		}
		changed = w.parseEvents(w.buf[:n]) || changed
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

// parseEvents applies the events in buf, and reports whether any of them is worth a scan.
func (w *RenameWatcher) parseEvents(buf []byte) (changed bool) {
	for len(buf) >= unix.SizeofInotifyEvent {
		descriptor := int32(binary.NativeEndian.Uint32(buf))
		mask := binary.NativeEndian.Uint32(buf[4:])
		end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(buf[12:]))
		if end > len(buf) {
			break
		}
		name := string(bytes.TrimRight(buf[unix.SizeofInotifyEvent:end], "\x00"))
		buf = buf[end:]
		dir := w.dirs[descriptor]
		isTop := dir == "."
		switch {
		case mask&unix.IN_IGNORED != 0:
			delete(w.dirs, descriptor)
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
