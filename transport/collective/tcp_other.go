//go:build !linux

package collective

import "net"

// tuneTCPSocket does nothing, because the socket options are specific to Linux.
func tuneTCPSocket(net.Conn) {}

// disableTCPTimeout does nothing, because TCP_USER_TIMEOUT is specific to Linux.
func disableTCPTimeout(net.Conn) {}
