package exec

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
)

// This file closes the service's port of a replica that has no port filter. See "Replica guard" in DESIGN.md.

const (
	listenerPollInterval     = 100 * time.Millisecond
	idleListenerPollInterval = time.Second // while the port has a listener
	// maxListenerSearches limits the searches for a listener's process. A search can miss a process that forks.
	maxListenerSearches = 10
)

// errForeignListener means that no process of the task has the socket.
var errForeignListener = errors.New("the socket does not belong to the task")

// confineListeners restricts the task's listeners on the service's port to loopback, until the task has ended.
func (s *shim) confineListeners() {
	port := s.spec.Guard.ServicePort
	var searches map[uint32]int // by the inode of a current listener
	for interval := listenerPollInterval; !s.status.isClosed(); time.Sleep(interval) {
		if s.spec.UsesContainerRuntime() && s.container.Load() == nil {
			continue
		}
		listeners, err := procfs.Listeners(port)
		if err != nil {
			s.reportOpenPort(fmt.Sprintf("port %d", port), err)
			return
		}
		previous := searches
		searches = map[uint32]int{}
		interval = listenerPollInterval
		for _, l := range listeners {
			searches[l.Inode] = maxListenerSearches
			if l.Addr.Addr().IsLoopback() || previous[l.Inode] == maxListenerSearches {
				interval = idleListenerPollInterval
			} else if err := s.confineListener(l); errors.Is(err, errForeignListener) {
				searches[l.Inode] = previous[l.Inode] + 1
			} else if err != nil {
				s.reportOpenPort(l.Addr.String(), err)
			}
		}
	}
}

// reportOpenPort fails the task, unless the service's port may stay open.
func (s *shim) reportOpenPort(where string, cause error) {
	const format = "the replica listens on %s, where node %s cannot block clients without an API key: %v; " +
		"make the program listen on $LLMOS_HOST"
	reason := fmt.Sprintf(format, where, s.spec.NodeName, cause)
	if s.spec.Guard.MayStayOpen {
		fmt.Fprintln(os.Stderr, "shim:", reason)
		return
	}
	s.handleRequest(controlRequest{Op: opFail, Reason: reason})
}

// confineListener binds a listener to the loopback device, if the listener then still accepts connections to 127.0.0.1.
func (s *shim) confineListener(l procfs.Listener) error {
	fd, err := s.duplicateTaskSocket(l.Inode)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	v6Only, _ := unix.GetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY) // fails for an IPv4 socket
	if !l.Addr.Addr().IsUnspecified() || v6Only == 1 {
		return errors.New("the socket does not accept connections to 127.0.0.1")
	}
	if device, _ := unix.GetsockoptString(fd, unix.SOL_SOCKET, unix.SO_BINDTODEVICE); device == "lo" {
		return nil
	}
	return os.NewSyscallError("setsockopt", unix.BindToDevice(fd, "lo"))
}

// duplicateTaskSocket returns a new file descriptor for the task's socket with the given inode.
func (s *shim) duplicateTaskSocket(inode uint32) (int, error) {
	list := listChildProcesses
	if k := s.container.Load(); k != nil {
		if k.pid == 0 {
			return 0, errors.New("the container's processes are not visible")
		}
		list = func() []*stop.Process { return k.listProcesses(unix.SIGTERM) }
	}
	result := errForeignListener
	for _, p := range stop.Flatten(list()) {
		fd, err := procfs.DuplicateSocket(p.PID, inode)
		if err == nil {
			return fd, nil
		}
		if !errors.Is(err, os.ErrNotExist) {
			result = fmt.Errorf("cannot inspect process %d: %w", p.PID, err) // a later process may have the socket
		}
	}
	return 0, result
}
