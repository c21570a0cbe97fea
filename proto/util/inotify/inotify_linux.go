package inotify

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// MaxEventBytes is the size of an event with a name of maximum length. A read fails if the next
// event does not fit into the buffer.
const MaxEventBytes = unix.SizeofInotifyEvent + unix.NAME_MAX + 1

// Reader is an inotify instance. A Reader starts no goroutine, and is safe for concurrent use.
type Reader struct {
	file *os.File
	raw  syscall.RawConn
}

// NewReader returns a Reader without watches. The caller must close the Reader.
func NewReader() (*Reader, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, err
	}
	file := os.NewFile(uintptr(fd), "inotify")
	raw, err := file.SyscallConn()
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	return &Reader{file: file, raw: raw}, nil
}

// AddWatch watches path for the unix.IN_* events in mask, and returns the watch descriptor.
func (r *Reader) AddWatch(path string, mask uint32) (int32, error) {
	var watch int
	var err error
	controlErr := r.raw.Control(func(fd uintptr) {
		watch, err = unix.InotifyAddWatch(int(fd), path, mask)
	})
	return int32(watch), cmp.Or(controlErr, err)
}

// Read waits for events and reads them into buf. Close and the deadline interrupt the wait.
func (r *Reader) Read(buf []byte) (Batch, error) {
	n, err := r.file.Read(buf)
	return buf[:n], err
}

// TryRead reads queued events into buf without waiting, even after the deadline. The batch is
// empty if no event is queued or the read fails.
func (r *Reader) TryRead(buf []byte) Batch {
	var n int
	_ = r.raw.Control(func(fd uintptr) {
		n, _ = unix.Read(int(fd), buf)
	})
	return buf[:max(n, 0)]
}

// QueuedBytes returns the size of the buffer that fits all queued events.
func (r *Reader) QueuedBytes() (int, error) {
	var n int
	var err error
	controlErr := r.raw.Control(func(fd uintptr) {
		n, err = unix.IoctlGetInt(int(fd), unix.TIOCINQ)
	})
	return n, cmp.Or(controlErr, err)
}

// WaitUntil calls done once, and again whenever events arrive, until done returns true. Close and
// the deadline interrupt the wait. With TryRead in done, a caller can read and apply events under
// a lock without holding that lock during the wait.
func (r *Reader) WaitUntil(done func() bool) error {
	return r.raw.Read(func(uintptr) bool { return done() })
}

// SetDeadline makes Read and WaitUntil fail with os.ErrDeadlineExceeded from time t on. The
// deadline also applies to calls that are already waiting.
func (r *Reader) SetDeadline(t time.Time) error { return r.file.SetReadDeadline(t) }

// Close removes all watches. Close returns an error if the Reader is already closed.
func (r *Reader) Close() error { return r.file.Close() }

// Event is one inotify event. If the kernel has dropped events, Mask contains unix.IN_Q_OVERFLOW.
type Event struct {
	Watch int32  // the descriptor from AddWatch, or -1 for an overflow
	Mask  uint32 // unix.IN_* bits
	Name  string // the entry in the watched directory; empty for the watched path itself
}

// Batch holds the encoded events of one read. A Batch shares the memory of the read's buffer.
type Batch []byte

// Events decodes the events in order.
func (b Batch) Events() iter.Seq[Event] {
	return func(yield func(Event) bool) {
		rest := b
		for len(rest) >= unix.SizeofInotifyEvent {
			// The header has the 32-bit fields wd, mask, cookie and len. NUL bytes pad the name.
			end := unix.SizeofInotifyEvent + int(binary.NativeEndian.Uint32(rest[12:]))
			if end > len(rest) {
				return
			}
			event := Event{
				Watch: int32(binary.NativeEndian.Uint32(rest)),
				Mask:  binary.NativeEndian.Uint32(rest[4:]),
				Name:  string(bytes.TrimRight(rest[unix.SizeofInotifyEvent:end], "\x00")),
			}
			if !yield(event) {
				return
			}
			rest = rest[end:]
		}
	}
}
