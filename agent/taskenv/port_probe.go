package taskenv

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

// CheckAllocatedPorts returns an error if another process uses one of the task's allocated ports.
// The scheduler learns of such ports only after a delay. The error blames the node, so the job gets
// a new attempt with other ports and uses no retry.
func CheckAllocatedPorts(a *pb.Assignment) error {
	for _, port := range a.GetAllocation().GetPorts() {
		if errors.Is(probePort(int(port)), unix.EADDRINUSE) {
			return starterror.Wrap(starterror.Node, false, fmt.Errorf("another process uses port %d", port))
		}
	}
	return nil
}

// isPortFree reports whether a task could listen on port.
func isPortFree(port int) bool { return probePort(port) == nil }

// probePort listens on port briefly. It fails if a listener or an outgoing connection uses the port.
func probePort(port int) error {
	// A child that is forked during the probe would hold the port until the child executes its program.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	// dual-stack, so it also covers IPv4.
	fd, err := newBoundSocket(unix.AF_INET6, unix.SOCK_STREAM, &unix.SockaddrInet6{Port: port})
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EADDRNOTAVAIL) {
		fd, err = newBoundSocket(unix.AF_INET, unix.SOCK_STREAM, &unix.SockaddrInet4{Port: port})
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.Listen(fd, 1)
}

// newBoundSocket returns a socket bound to addr. It avoids package net, which would add about 20
// allocations for each task of a sweep.
func newBoundSocket(family, kind int, addr unix.Sockaddr) (int, error) {
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 0)
	}
	if err == nil && kind == unix.SOCK_STREAM { // ignore connections in TIME_WAIT
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	}
	if err == nil {
		err = unix.Bind(fd, addr)
	}
	if err != nil {
		_ = unix.Close(fd)
		return 0, err
	}
	return fd, nil
}
