//go:build unix

package transport

import (
	"golang.org/x/sys/unix"
)

func setMaxSegment(socket uintptr, bytes int) error {
	return unix.SetsockoptInt(int(socket), unix.IPPROTO_TCP, unix.TCP_MAXSEG, bytes)
}
