package exec

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/stop"
)

// This file pauses a task while the agent reads its volumes. The shim ends a pause when the agent's
// connection closes or a time limit passes, so a dead or stuck agent cannot leave the task paused.
//
// The shim answers a connection with a line once the task is paused. The agent sends a byte when it has
// finished, and the shim answers with a second line once the task runs again.

const (
	pauseSocketFile = "pause.sock"
	// MaxPause limits the time for which a task is paused.
	MaxPause = 5 * time.Second
	// pauseStartTimeout limits the wait for processes that are inside system calls.
	pauseStartTimeout = 2 * time.Second
	unpauseTimeout    = time.Hour
)

// pauseFunc pauses all processes of a task. resume returns an error if the pause has not lasted.
type pauseFunc func(context.Context) (resume func() error, err error)

type pauseResponse struct {
	Error string `json:"error,omitempty"`
}

// WhilePaused calls do while the task in dir is paused. It returns nil only if the pause has lasted for the
// whole call. The context of do ends after MaxPause.
func WhilePaused(ctx context.Context, dir string, do func(context.Context) error) error {
	conn, err := dialUnixInDir(dir, "unix", pauseSocketFile)
	if err != nil {
		return errors.New("cannot pause the task, because it is not running or was started by an earlier release")
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(pauseStartTimeout + MaxPause + runtimeCallTimeout))
	responses := json.NewDecoder(conn)
	if err := readPauseResponse(responses); err != nil {
		return fmt.Errorf("cannot pause the task: %w", err)
	}
	paused, cancel := context.WithTimeout(ctx, MaxPause)
	defer cancel()
	if err := do(paused); err != nil {
		return err
	}
	_, _ = conn.Write([]byte{'\n'}) // the response tells why the shim has stopped reading
	if err := readPauseResponse(responses); err != nil {
		return fmt.Errorf("the pause of the task ended early: %w", err)
	}
	return nil
}

func readPauseResponse(responses *json.Decoder) error {
	var response pauseResponse
	if err := responses.Decode(&response); err != nil || response.Error == "" {
		return err
	}
	return errors.New(response.Error)
}

// startPauseServer serves the pauses of a task with volumes, one at a time. The result stops the server, and
// returns once the task is not paused.
func (s *shim) startPauseServer(pause pauseFunc) (stopServer func()) {
	if len(s.spec.Volumes) == 0 {
		return func() {}
	}
	l, err := listenUnixInDir(s.dir, "unix", pauseSocketFile)
	if err != nil {
		s.logWarning("cannot serve pauses", err)
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.AcceptUnix()
			if err != nil {
				return
			}
			if isTrustedPeer(conn) {
				s.servePause(ctx, conn, pause)
			}
			_ = conn.Close()
		}
	}()
	return func() {
		cancel()
		_ = l.Close()
		<-done
		_ = os.Remove(filepath.Join(s.dir, pauseSocketFile))
	}
}

func (s *shim) servePause(ctx context.Context, conn *net.UnixConn, pause pauseFunc) {
	respond := func(err error) {
		var response pauseResponse
		if err != nil {
			response.Error = err.Error()
		}
		_ = json.NewEncoder(conn).Encode(response) // the line fits in the socket's buffer
	}
	s.pauseMu.Lock()
	defer s.pauseMu.Unlock()
	starting, cancel := context.WithTimeout(ctx, pauseStartTimeout)
	defer cancel()
	resume, err := pause(starting)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("a process did not stop within %s", pauseStartTimeout)
	}
	if respond(err); err != nil {
		return
	}
	_ = conn.SetReadDeadline(time.Now().Add(MaxPause))
	defer context.AfterFunc(ctx, func() { _ = conn.CloseRead() })()
	_, err = bufio.NewReader(conn).ReadByte()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("a pause can last at most %s", MaxPause)
	}
	respond(errors.Join(err, resume()))
}

// pauseProcesses is the pauseFunc of a process task.
func (s *shim) pauseProcesses(ctx context.Context) (resume func() error, err error) {
	if s.tree.group.CanFreeze() {
		return s.tree.group.Freeze(ctx)
	}
	return stop.Suspend(ctx, listChildProcesses, signalProcess)
}

// listChildProcesses returns the process trees of a process task, including its exec commands.
func listChildProcesses() []*stop.Process {
	return stop.ListProcessTrees(os.Getpid(), false, func(int) bool { return false }, unix.SIGSTOP)
}

// pause is the pauseFunc of a container task.
func (t *containerTask) pause(context.Context) (resume func() error, err error) {
	// A call is not canceled early, because the runtime could pause the container after the unpause.
	setPaused := func(isPaused bool) error {
		ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
		defer cancel()
		return t.client.SetPaused(ctx, t.id, isPaused)
	}
	resume = func() error {
		err := setPaused(false)
		// A runtime that restarts is unreachable for a while, and can keep the container paused.
		for retry, deadline := err, time.Now().Add(unpauseTimeout); retry != nil && time.Now().Before(deadline); {
			if _, isAnswer := errors.AsType[*docker.APIError](retry); isAnswer || t.exitsSoon() {
				break
			}
			retry = setPaused(false)
		}
		return err
	}
	if err := setPaused(true); err != nil {
		_ = resume()
		return nil, err
	}
	return resume, nil
}
