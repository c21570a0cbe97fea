//go:build !race

package gateway

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxBytesPerSyscall limits the data that one raw system call copies, because the Go scheduler
// cannot preempt the call.
const maxBytesPerSyscall = 256 << 10

// newRawConn wraps a TCP connection to make reads and writes cheaper. The wrapper makes nonblocking
// system calls without notifying the Go scheduler. Otherwise, the scheduler would treat a write
// that takes 20 us as blocking and hand the P to another thread.
func newRawConn(nc net.Conn) net.Conn {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nc
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nc
	}
	c := &rawSyscallConn{TCPConn: tcp, raw: raw}
	c.readOp.attempt, c.writeOp.attempt = c.readOp.tryRecv, c.writeOp.trySend
	return c
}

type rawSyscallConn struct {
	*net.TCPConn
	raw             syscall.RawConn
	readOp, writeOp socketOp
}

// socketOp holds the state of a Read or Write in progress.
type socketOp struct {
	mu      sync.Mutex
	attempt func(fd uintptr) (over bool) // bound once, to avoid an allocation per call
	b       []byte
	n       int
	errno   syscall.Errno
}

func (c *rawSyscallConn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return c.TCPConn.Read(b)
	}
	in := &c.readOp
	in.mu.Lock()
	defer in.mu.Unlock()
	in.b, in.n, in.errno = b, 0, 0
	err := c.finishOp("read", in, c.raw.Read(in.attempt))
	if err == nil && in.n == 0 {
		err = io.EOF
	}
	return in.n, err
}

func (c *rawSyscallConn) Write(b []byte) (int, error) {
	out := &c.writeOp
	out.mu.Lock()
	defer out.mu.Unlock()
	out.b, out.n, out.errno = b, 0, 0
	err := c.finishOp("write", out, c.raw.Write(out.attempt))
	return out.n, err
}

// finishOp drops the reference to the caller's buffer and returns the operation's error in the
// format of package net.
func (c *rawSyscallConn) finishOp(op string, done *socketOp, waited error) error {
	done.b = nil
	if e, ok := waited.(*net.OpError); ok {
		e.Op = op
	}
	if waited != nil || done.errno == 0 {
		return waited
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, done.errno)}
}

func (o *socketOp) tryRecv(fd uintptr) (over bool) {
	o.transferOnce(unix.SYS_RECVFROM, fd, 0)
	return o.errno != unix.EAGAIN
}

func (o *socketOp) trySend(fd uintptr) (over bool) {
	for o.errno = 0; o.errno == 0 && o.n < len(o.b); {
		o.transferOnce(unix.SYS_SENDTO, fd, unix.MSG_NOSIGNAL)
	}
	return o.errno != unix.EAGAIN
}

// transferOnce makes one send or receive system call for o.b[c.n:], retrying on EINTR.
func (o *socketOp) transferOnce(trap, fd, flags uintptr) {
	var n uintptr
	for o.errno = unix.EINTR; o.errno == unix.EINTR; {
		n, _, o.errno = unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&o.b[o.n])), uintptr(min(len(o.b)-o.n, maxBytesPerSyscall)), flags, 0, 0)
	}
	if o.errno == 0 {
		o.n += int(n)
	}
}
