//go:build linux

package transport

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// TCPDeliveryRate returns the kernel's estimate of the connection's delivery rate in bytes per
// second, or 0 if the rate is unknown. The estimate excludes periods with no data to send.
func TCPDeliveryRate(conn net.Conn) float64 {
	sc, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return 0
	}
	rate := 0.0
	_ = raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			rate = float64(info.Delivery_rate)
		}
	})
	return rate
}
