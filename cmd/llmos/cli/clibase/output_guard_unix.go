//go:build unix

package clibase

import (
	"os"

	"golang.org/x/sys/unix"
)

// isReaderGone reports whether f is a pipe or socket whose other end is closed.
func isReaderGone(f *os.File) (gone bool) {
	if conn, err := f.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) {
			fds := []unix.PollFd{{Fd: int32(fd)}}
			_, err := unix.Poll(fds, 0)
			gone = err == nil && fds[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
		})
	}
	return gone
}
