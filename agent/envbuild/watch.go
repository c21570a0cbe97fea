package envbuild

import (
	"bytes"
	"encoding/binary"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/envspec"
)

// maxObservedNames limits the memory for a build that creates and opens very many files.
const maxObservedNames = 1 << 20

// accessWatcher records which entries of a directory tree any process opens.
type accessWatcher struct {
	fd       int
	events   *os.File // nil if the tree cannot be watched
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
	if w.fd, err = unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK); err != nil {
		return w
	}
	for _, dir := range dirs {
		id, err := unix.InotifyAddWatch(w.fd, dir, unix.IN_OPEN)
		if err != nil {
			unix.Close(w.fd)
			return w
		}
		w.dirs[int32(id)] = path.Clean("." + strings.TrimPrefix(dir, root))
	}
	w.events, w.accesses.Unknown = os.NewFile(uintptr(w.fd), "inotify"), false
	go func() {
		defer close(w.done)
		buf := make([]byte, 64<<10)
		for n, err := w.events.Read(buf); err == nil; n, err = w.events.Read(buf) {
			w.record(buf[:n])
		}
	}()
	return w
}

// record records the events that one read has returned.
func (w *accessWatcher) record(events []byte) {
	for len(events) >= unix.SizeofInotifyEvent {
		var e unix.InotifyEvent
		_, _ = binary.Decode(events, binary.NativeEndian, &e) // the kernel writes whole events
		name, _, _ := bytes.Cut(events[unix.SizeofInotifyEvent:][:e.Len], []byte{0})
		events = events[unix.SizeofInotifyEvent+e.Len:]
		if e.Mask&unix.IN_Q_OVERFLOW != 0 || len(w.accesses.Opened) >= maxObservedNames {
			w.accesses.Unknown = true
		} else if e.Mask&unix.IN_OPEN != 0 {
			w.accesses.Opened[path.Join(w.dirs[e.Wd], string(name))] = true
		}
	}
}

// stop ends the watch and returns the accesses.
func (w *accessWatcher) stop() envspec.Accesses {
	if w.events != nil {
		_ = w.events.SetReadDeadline(time.Now()) // never fails for a nonblocking descriptor
		<-w.done
		// A background process could keep the queue filled, so read only what the queue has now.
		if queued, err := unix.IoctlGetInt(w.fd, unix.TIOCINQ); err == nil {
			buf := make([]byte, queued)
			n, _ := unix.Read(w.fd, buf)
			w.record(buf[:max(n, 0)])
		}
		w.events.Close()
	}
	return w.accesses
}
