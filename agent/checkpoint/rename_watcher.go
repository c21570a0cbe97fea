package checkpoint

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"path"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// RenameWatcher uses inotify to track entries that are renamed into a directory. In the
// subdirectories that are passed to Watch, it tracks only directories with a step.
type RenameWatcher struct {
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

// WatchRenames starts watching dir, an existing directory under root.
func WatchRenames(root chunk.Root, dir string) (*RenameWatcher, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w := &RenameWatcher{events: os.NewFile(uintptr(fd), "inotify"), changed: make(chan struct{}, 1), renamed: map[string]time.Time{}, dirs: map[int32]string{}}
	if w.raw, err = w.events.SyscallConn(); err == nil {
		err = w.Watch(root, dir, ".")
	}
	if err != nil {
		w.events.Close()
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w.done.Go(func() {
		for w.raw.Read(w.drainEvents) == nil {
		}
	})
	return w, nil
}

// Watch adds the subdirectory name of the watched directory dir. Repeat the call to follow a
// directory that the task has replaced.
func (w *RenameWatcher) Watch(root chunk.Root, dir, name string) error {
	// O_NONBLOCK, because the directory could be a FIFO.
	dirFile, err := root.OpenFile(path.Join(dir, name), os.O_RDONLY|unix.O_NONBLOCK, 0)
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
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.renamed)
}

// Close stops the watcher. It does nothing if w is nil or already closed.
func (w *RenameWatcher) Close() {
	if w != nil {
		w.events.Close()
		w.done.Wait()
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
