package interactive

import (
	"io"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// outputDrainTimeout is how long to wait for more output after a command has exited.
	outputDrainTimeout = 2 * time.Second
	// minDrainBytes exceeds the amount of output that the kernel buffers for a terminal.
	minDrainBytes = 1 << 20
)

// drainReader reads one output stream of a command. It returns all of the command's output, however
// slowly the caller reads. A background process can keep the stream open after the command has
// exited, so the reader then also reports io.EOF in two cases:
//
//   - Read calls have waited for outputDrainTimeout in total. Time between calls does not count.
//   - outputDrainTimeout has passed, and the reader has returned more than the kernel can have
//     buffered when the command exited.
type drainReader struct {
	from   io.Reader
	exited <-chan struct{} // closed when the command has exited
	buf    []byte          // an abandoned read keeps this buffer, and not the caller's

	drainStart time.Time // zero until a Read call has observed the exit
	waitLeft   time.Duration
	bytesLeft  int
}

func newDrainReader(from io.Reader, exited <-chan struct{}) *drainReader {
	return &drainReader{from: from, exited: exited, buf: make([]byte, maxMessageBytes)}
}

// Read implements io.Reader.
func (r *drainReader) Read(p []byte) (int, error) {
	draining := !r.drainStart.IsZero()
	if draining && (r.waitLeft <= 0 || r.bytesLeft <= 0 && time.Since(r.drainStart) >= outputDrainTimeout) {
		return 0, io.EOF
	}
	// A terminal's descriptor is in blocking mode and supports no deadline, so a goroutine reads.
	var n int
	var err error
	done, buf := make(chan struct{}), r.buf[:min(len(p), len(r.buf))]
	go func() {
		defer close(done)
		n, err = r.from.Read(buf)
	}()
	if !draining {
		select {
		case <-done:
			return copy(p, buf[:n]), err
		case <-r.exited:
			r.drainStart, r.waitLeft, r.bytesLeft = time.Now(), outputDrainTimeout, max(minDrainBytes, pipeCapacity(r.from))+len(buf)
		}
	}
	start := time.Now()
	select {
	case <-done:
		r.waitLeft -= time.Since(start)
		r.bytesLeft -= n
		return copy(p, buf[:n]), err
	case <-time.After(r.waitLeft):
		r.waitLeft = 0
		return 0, io.EOF
	}
}

// pipeCapacity returns the buffer size of a pipe, which the command can raise. It returns a value
// below 1 if r is not a pipe.
func pipeCapacity(r io.Reader) (size int) {
	if f, ok := r.(syscall.Conn); ok {
		if conn, err := f.SyscallConn(); err == nil {
			_ = conn.Control(func(fd uintptr) { size, _ = unix.FcntlInt(fd, unix.F_GETPIPE_SZ, 0) })
		}
	}
	return size
}
