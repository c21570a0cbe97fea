package checkpoint

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/transport/chunk"
)

// RenameWatcher uses inotify to track entries that are renamed into a directory. It does not watch
// subdirectories.
type RenameWatcher struct {
	events  *os.File
	raw     syscall.RawConn // raw connection of the events file
	changed chan struct{}
	done    sync.WaitGroup

	mu      sync.Mutex
	renamed map[string]time.Time
	buf     [inotifyBufferBytes]byte
}

// inotifyBufferBytes fits 64 events with names of maximum length. maxInotifyReads such buffers
// exceed the kernel's event queue.
const (
	inotifyBufferBytes = 64 * (unix.SizeofInotifyEvent + unix.NAME_MAX + 1)
	maxInotifyReads    = 512
)

// WatchRenames starts watching dir, an existing directory under root.
func WatchRenames(root chunk.Root, dir string) (*RenameWatcher, error) {
	// O_NONBLOCK, because dir could be a FIFO.
	dirFile, err := root.OpenFile(dir, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	defer dirFile.Close()
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w := &RenameWatcher{events: os.NewFile(uintptr(fd), "inotify"), changed: make(chan struct{}, 1), renamed: map[string]time.Time{}}
	// Watch through the file descriptor, because the name may refer to a different directory by
	// now.
	path := fmt.Sprintf("/proc/self/fd/%d", dirFile.Fd())
	const mask = unix.IN_MOVED_TO | unix.IN_MOVED_FROM | unix.IN_DELETE | unix.IN_CREATE | unix.IN_CLOSE_WRITE | unix.IN_ONLYDIR
	if _, err := unix.InotifyAddWatch(fd, path, mask); err != nil {
		w.events.Close()
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	if w.raw, err = w.events.SyscallConn(); err != nil {
		w.events.Close()
		return nil, fmt.Errorf("cannot watch the checkpoint directory: %w", err)
	}
	w.done.Go(func() {
		for w.raw.Read(w.drainEvents) == nil {
		}
	})
	return w, nil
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
	for range maxInotifyReads {
		n, err := unix.Read(int(fd), w.buf[:])
		if err != nil || n <= 0 {
			break
		}
		w.parseEvents(w.buf[:n])
		gotEvents = true
	}
	if gotEvents {
		select {
		case w.changed <- struct{}{}:
		default:
		}
	}
	return gotEvents
}

func (w *RenameWatcher) parseEvents(buf []byte) {
	for len(buf) >= unix.SizeofInotifyEvent {
		mask := binary.NativeEndian.Uint32(buf[4:])
		end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(buf[12:]))
		if end > len(buf) {
			return
		}
		name := string(bytes.TrimRight(buf[unix.SizeofInotifyEvent:end], "\x00"))
		switch {
		case mask&unix.IN_MOVED_TO != 0 && len(w.renamed) < maxScanEntries:
			w.renamed[name] = time.Now()
		case mask&(unix.IN_MOVED_FROM|unix.IN_DELETE|unix.IN_CREATE) != 0:
			delete(w.renamed, name)
		}
		buf = buf[end:]
	}
}
