package taskapi

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
)

// containerStartTimeout is how long a request from an unrecognized process waits for the agent to
// identify the task's container.
const containerStartTimeout = 5 * time.Second

// connLimitListener limits the connections on a task's socket. Other processes have a separate,
// smaller limit, so that they receive an error message but cannot use up the task's connections.
type connLimitListener struct {
	*net.UnixListener
	isTaskProcess           func(*net.UnixConn) bool
	taskSlots, foreignSlots chan struct{} // semaphores with one element per open connection
	closed                  chan struct{}
	once                    sync.Once
}

func newConnLimitListener(l *net.UnixListener, isOwn func(*net.UnixConn) bool) *connLimitListener {
	return &connLimitListener{UnixListener: l, isTaskProcess: isOwn, taskSlots: make(chan struct{}, maxTaskConns), foreignSlots: make(chan struct{}, maxForeignConns), closed: make(chan struct{})}
}

// peerConn is an accepted connection that holds a slot until it is closed.
type peerConn struct {
	*net.UnixConn
	fromTask bool
	slots    chan struct{}
	once     sync.Once
}

// Accept returns the next connection for which a slot is available.
func (l *connLimitListener) Accept() (net.Conn, error) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		if !l.isTaskProcess(c) {
			select {
			case l.foreignSlots <- struct{}{}:
				return &peerConn{UnixConn: c, slots: l.foreignSlots}, nil
			default:
				c.Close()
				continue
			}
		}
		select {
		case l.taskSlots <- struct{}{}:
			return &peerConn{UnixConn: c, fromTask: true, slots: l.taskSlots}, nil
		case <-l.closed:
			c.Close()
			return nil, net.ErrClosed
		}
	}
}

func (l *connLimitListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.UnixListener.Close()
}

func (c *peerConn) Close() error {
	c.once.Do(func() { <-c.slots })
	return c.UnixConn.Close()
}

type connContextKey struct{}

func contextWithConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connContextKey{}, c)
}

// isRequestFromTask reports whether a request comes from a process of the task. An unrecognized
// process is checked again once the task has started, because its container may have been starting.
func (t *TaskSocket) isRequestFromTask(ctx context.Context) bool {
	v, _ := ctx.Value(connContextKey{}).(*peerConn)
	if v == nil || v.fromTask {
		return v != nil
	}
	select {
	case <-t.started: // the task's processes can already be identified
	default:
		timer := time.NewTimer(containerStartTimeout)
		defer timer.Stop()
		select {
		case <-t.started:
		case <-timer.C:
		case <-ctx.Done():
		}
	}
	v.fromTask = t.isTaskProcess(v.UnixConn)
	return v.fromTask
}

// isTaskProcess reports whether the peer of c is a process of the task.
func (t *TaskSocket) isTaskProcess(c *net.UnixConn) bool {
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	own := false
	err = raw.Control(func(fd uintptr) {
		peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err != nil {
			return
		}
		dir := t.api.Site.TaskDir(t.task.GetTask().GetId())
		if peer.Pid == 0 { // the peer is in a PID namespace that the agent cannot see
			own = taskenv.RunsInContainer(t.task) && fileOwnerUID(exec.HomeDir(dir)) == int64(peer.Uid)
			return
		}
		_, own = exec.LoadProcessOwners([]string{dir}).TaskDir(int(peer.Pid))
		own = own && isPeerAlive(int(fd))
	})
	return err == nil && own
}

// isPeerAlive reports whether the process that connected still exists, which rules out PID reuse.
// Kernels before 6.5 lack SO_PEERPIDFD, and the result is then true.
func isPeerAlive(fd int) bool {
	process, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEERPIDFD)
	if err != nil {
		return !errors.Is(err, unix.ESRCH)
	}
	defer unix.Close(process)
	return !errors.Is(unix.PidfdSendSignal(process, 0, nil, 0), unix.ESRCH)
}

// fileOwnerUID returns the UID of the owner of path, or -1 on error.
func fileOwnerUID(path string) int64 {
	if info, err := os.Lstat(path); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return int64(stat.Uid)
		}
	}
	return -1
}
