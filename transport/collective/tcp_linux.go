package collective

import (
	"net"

	"golang.org/x/sys/unix"
)

// maxLocalRTTMicros is the round-trip time, in microseconds, below which two hosts count as being
// on the same local network.
const maxLocalRTTMicros = 3000

// tcpUserTimeoutMillis is about 12 days, which is longer than the largest lost_after of a job.
const tcpUserTimeoutMillis = 1 << 30

// disableTCPTimeout keeps the kernel from closing a connection during a network outage, or while a
// late rank reads no data. TCP_USER_TIMEOUT overrides the limits on retransmissions and on
// keepalive probes, so the timeouts in Config decide how long a rank waits.
func disableTCPTimeout(conn net.Conn) {
	controlTCPSocket(conn, func(fd int) {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, tcpUserTimeoutMillis)
	})
}

// tuneTCPSocket selects CUBIC congestion control on a local network. The flows of a collective
// start and end together and share a NIC queue. In a measurement with four hosts, BBR left 10% of
// the link unused and CUBIC left almost none. Longer paths lose packets for other reasons and keep
// the system default.
func tuneTCPSocket(conn net.Conn) {
	controlTCPSocket(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil && info.Rtt < maxLocalRTTMicros {
			_ = unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic")
		}
	})
}

// controlTCPSocket calls f with the descriptor of a TCP connection. Socket options are best effort,
// so errors leave the defaults in place.
func controlTCPSocket(conn net.Conn, f func(fd int)) {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) { f(int(fd)) })
}
