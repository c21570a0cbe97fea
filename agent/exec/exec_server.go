package exec

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// execSocketFile is the socket on which the shim accepts exec requests. The shim starts each
// command, so the command shares the task's cgroup and user, and ends with the task.
//
// Each command uses a separate connection. The agent sends the command and three file descriptors.
// The shim responds when the command starts and again when the command exits. Closing the
// connection terminates the command.

const execSocketFile = "beside.sock"

// Limits on the exec commands of one task.
const (
	maxExecSessions     = 16
	execHangupGrace     = 2 * time.Second // between SIGHUP and SIGKILL after the caller disconnects
	maxExecRequestBytes = 1 << 20
)

// execWireRequest is the only message that the agent sends on an exec connection. The attached file
// descriptors are stdin, stdout and stderr.
type execWireRequest struct {
	Command  []string `json:"command"`
	Env      []string `json:"env"`              // added to the task's environment
	Terminal bool     `json:"terminal"`         // stdin is a terminal and becomes the controlling terminal
	Signal   int      `json:"signal,omitempty"` // instead of running a command, signal the processes that handle this signal
	Force    bool     `json:"force,omitempty"`  // deliver Signal even if no process handles the signal

	Container *StepContainer `json:"container,omitempty"` // instead of running a command, start this container
}

// execWireResponse is a response from the shim. The first response has Started or Error set. After
// Started, a second response has Ended set, and also Error if the shim lost contact with the
// command.
type execWireResponse struct {
	Started bool   `json:"started,omitempty"`
	Error   string `json:"error,omitempty"` // why the command failed to start or was lost
	Code    int    `json:"code,omitempty"`  // exit code; for a signal request, the number of processes signaled
	Ended   bool   `json:"ended,omitempty"`
}

// execLimiter counts and limits the exec commands that run in a task.
type execLimiter struct {
	mu      sync.Mutex
	count   int
	closing bool
	wg      sync.WaitGroup
}

// tryAcquire reserves a slot for a command. It returns false if the limit is reached or the task is
// ending.
func (l *execLimiter) tryAcquire() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closing || l.count >= maxExecSessions {
		return false
	}
	l.count++
	l.wg.Add(1)
	return true
}

func (l *execLimiter) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.count--
	l.wg.Done()
}

// execDrainTimeout limits the wait for the exec sessions of a task that has no processes. A session
// can block on a hung mount while it looks up its command.
const execDrainTimeout = 10 * time.Second

// closeAndWait rejects new commands and waits up to execDrainTimeout for running commands to finish.
func (l *execLimiter) closeAndWait() {
	l.mu.Lock()
	l.closing = true
	l.mu.Unlock()
	if l.isIdle() {
		return
	}
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		l.wg.Wait()
	}()
	select {
	case <-drained:
	case <-time.After(execDrainTimeout):
	}
}

func (l *execLimiter) isIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.count == 0
}

// serveExec accepts exec requests until l is closed.
func (s *shim) serveExec(l *net.UnixListener) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			return
		}
		if !isTrustedPeer(c) || !s.execs.tryAcquire() {
			writeExecResponse(c, execWireResponse{Error: fmt.Sprintf("the task is exiting, or has reached its limit of %d concurrent exec sessions", maxExecSessions), Code: ExitCannotStart})
			c.Close()
			continue
		}
		go func() {
			defer s.execs.release()
			defer c.Close()
			s.handleExec(c)
		}()
	}
}

func writeExecResponse(c *net.UnixConn, a execWireResponse) {
	line, err := json.Marshal(a)
	if err != nil {
		return
	}
	_ = c.SetWriteDeadline(time.Now().Add(peerIOTimeout))
	_, _ = c.Write(append(line, '\n'))
}

// handleExec serves one exec connection and returns when the command has exited.
func (s *shim) handleExec(c *net.UnixConn) {
	_ = c.SetReadDeadline(time.Now().Add(peerIOTimeout))
	request, files, err := readExecRequest(c)
	defer func() {
		for _, f := range files {
			f.Close()
		}
	}()
	if err != nil {
		writeExecResponse(c, execWireResponse{Error: err.Error(), Code: ExitCannotStart})
		return
	}
	if request.Signal != 0 {
		writeExecResponse(c, execWireResponse{Ended: true, Code: s.forwardSignal(unix.Signal(request.Signal), request.Force)})
		return
	}
	if k := s.container.Load(); k != nil {
		k.handleExec(c, request, files)
		return
	}
	if request.Container != nil {
		s.hasStepContainers.Store(true)
		s.handleStepContainer(c, *request.Container)
		return
	}
	spec := s.spec
	spec.Command, spec.Env = request.Command, append(append([]string{}, s.spec.Env...), request.Env...)
	l, startErr := s.prepareExecLaunch(spec)
	if startErr != nil {
		writeExecResponse(c, execWireResponse{Error: startErr.reason, Code: startErr.code})
		return
	}
	ended := make(chan unix.WaitStatus, 1)
	s.pauseMu.RLock()
	pid, err := s.tree.startExec(ended, func() (int, error) { return s.forkThread.startExec(l, files, request.Terminal) })
	s.pauseMu.RUnlock()
	if err != nil {
		startErr := forkStartError(err, spec, l)
		writeExecResponse(c, execWireResponse{Error: startErr.reason, Code: startErr.code})
		return
	}
	writeExecResponse(c, execWireResponse{Started: true})
	status := s.waitExecProcess(c, pid, ended)
	code := status.ExitStatus()
	if status.Signaled() {
		code = 128 + int(status.Signal())
	}
	writeExecResponse(c, execWireResponse{Ended: true, Code: code})
}

// prepareExecLaunch returns the launchConfig of an exec command. The command may be in the task's
// private /tmp, in its environment, or behind a link to StableWorkdir. Only the fork thread can see those
// directories.
func (s *shim) prepareExecLaunch(spec Spec) (l launchConfig, startErr *startError) {
	if s.image != nil && len(spec.Command) > 0 {
		l = newImageLaunchConfig(s.dir, spec)
		l.env = lastValues(l.env)
		l.image = s.image
		return l, nil
	} else if s.image != nil {
		return l, newStartError(ExitCannotStart, "the task has no command")
	}
	if spec.Isolation.Tag == 0 && !spec.hasStablePaths() && spec.Environment.Dir == "" || spec.ApptainerPath != "" {
		return newLaunchConfig(s.dir, spec, s.fileAccess(), false)
	}
	startErr = newStartError(ExitCannotStart, "%v", ErrNoTask)
	s.forkThread.call(func() { l, startErr = newLaunchConfig(s.dir, spec, accessInSandbox(spec), false) })
	return l, startErr
}

// waitExecProcess waits for the command to exit. If the caller disconnects first, the command
// receives SIGHUP and then SIGKILL.
func (s *shim) waitExecProcess(c *net.UnixConn, pid int, ended <-chan unix.WaitStatus) unix.WaitStatus {
	gone := make(chan struct{})
	go watchHangup(c, gone)
	select {
	case status := <-ended:
		return status
	case <-gone:
	}
	s.tree.signalExec(pid, unix.SIGHUP)
	select {
	case status := <-ended:
		return status
	case <-time.After(execHangupGrace):
	}
	s.tree.signalExec(pid, unix.SIGKILL)
	return <-ended
}

// watchHangup closes gone when the peer closes c.
func watchHangup(c *net.UnixConn, gone chan<- struct{}) {
	defer close(gone)
	_ = c.SetReadDeadline(time.Time{})
	for buf := make([]byte, 64); ; {
		if _, err := c.Read(buf); err != nil {
			return
		}
	}
}

// readExecRequest reads a request and the three attached file descriptors. The caller must close
// the files, even on error.
func readExecRequest(c *net.UnixConn) (execWireRequest, []*os.File, error) {
	var request execWireRequest
	buf, oob := make([]byte, maxExecRequestBytes), make([]byte, unix.CmsgSpace(3*4))
	n, oobn, flags, _, err := c.ReadMsgUnix(buf, oob)
	if err != nil {
		return request, nil, fmt.Errorf("cannot read the exec request: %w", err)
	}
	files := parseUnixRights(oob[:oobn])
	if flags&unix.MSG_CTRUNC != 0 || len(files) != 3 {
		return request, files, fmt.Errorf("the exec request has %d file descriptors, expected 3", len(files))
	}
	if err := json.Unmarshal(buf[:n], &request); err != nil {
		return request, files, fmt.Errorf("cannot decode the exec request: %w", err)
	}
	return request, files, nil
}

// parseUnixRights returns the files passed in a socket control message. Malformed parts of the
// message are skipped.
func parseUnixRights(control []byte) (files []*os.File) {
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return nil
	}
	for i := range messages {
		fds, err := unix.ParseUnixRights(&messages[i])
		if err != nil {
			continue
		}
		for _, fd := range fds {
			unix.CloseOnExec(fd)
			files = append(files, os.NewFile(uintptr(fd), "beside"))
		}
	}
	return files
}
