package exec

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/agent/exec/procfs"
	"llmos/proto/util/ctxtime"
)

// For a container task, the runtime starts exec commands. The shim copies input and output between
// the runtime and the caller's file descriptors.

// handleExec runs a command inside the container and waits for the command to exit.
func (t *containerTask) handleExec(c *net.UnixConn, request execWireRequest, files []*os.File) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if len(request.Command) == 0 || request.Command[0] == "" {
		writeExecResponse(c, execWireResponse{Error: "no command was specified", Code: ExitCannotStart})
		return
	}
	env := append(slices.Clone(t.env), request.Env...)
	e := docker.ExecConfig{AttachStdin: true, AttachStdout: true, AttachStderr: true, Tty: request.Terminal, Env: env, User: t.user}
	e.Cmd = slices.Concat(t.commandPrefix, request.Command)
	if size, ok := terminalSize(files[0]); request.Terminal && ok {
		e.ConsoleSize = &size
	}
	t.shim.pauseMu.RLock()
	id, err := t.client.CreateExec(ctx, t.id, e)
	var stream *docker.Stream
	if err == nil {
		stream, err = t.client.StartExec(ctx, id, request.Terminal)
	}
	t.shim.pauseMu.RUnlock()
	if err != nil {
		spec := t.shim.spec
		spec.Command = request.Command
		startErr := containerStartError(err, spec)
		if docker.IsConflict(err) || docker.IsNotFound(err) {
			startErr = newStartError(ExitCannotStart, "%v", ErrNoTask)
		}
		writeExecResponse(c, execWireResponse{Error: startErr.reason, Code: startErr.code})
		return
	}
	defer stream.Close()
	writeExecResponse(c, execWireResponse{Started: true})
	gone := make(chan struct{})
	go watchHangup(c, gone)
	go t.killExecOnHangup(ctx, gone, id, stream)
	if request.Terminal {
		err = t.proxyTerminal(ctx, id, stream, files[0])
	} else {
		err = proxyPipes(stream, files)
	}
	code, known := t.execExitCode(id)
	if (!known || code == 128+int(unix.SIGKILL)) && t.exitsSoon() {
		return // without a response, the caller gets ErrNoTask instead of a misleading exit code
	}
	if !known {
		writeExecResponse(c, execWireResponse{Ended: true, Code: ExitCannotStart,
			Error: "lost the connection to the command, because the container runtime on node " + t.shim.spec.NodeName + " was stopped or restarted"})
		return
	}
	if err != nil {
		t.shim.logWarning("cannot stream the input and output of an exec session", err)
	}
	writeExecResponse(c, execWireResponse{Ended: true, Code: code})
}

// execInspectAttempts is the number of times, spread over one second, that execExitCode polls the
// runtime.
const execInspectAttempts = 10

// execExitCode returns the exit code of a command whose output has ended. The code is unknown if
// the runtime is unreachable, has lost the command in a restart, or reports the command as still
// running.
func (t *containerTask) execExitCode(id string) (code int, known bool) {
	ctx, cancel := context.WithTimeout(context.Background(), runtimeCallTimeout)
	defer cancel()
	for range execInspectAttempts {
		state, err := t.client.InspectExec(ctx, id)
		if err != nil || !state.Running {
			return state.ExitCode, err == nil
		}
		time.Sleep(time.Second / execInspectAttempts)
	}
	return 0, false
}

// exitsSoon reports whether the container exits within exitSettleDelay. The wait is needed because
// the exit of the first process is observed after the exit of the other processes.
func (t *containerTask) exitsSoon() bool {
	select {
	case <-t.initExited:
	case <-t.exited:
	case <-time.After(exitSettleDelay):
		return false
	}
	return true
}

// killExecOnHangup sends SIGHUP and then SIGKILL to the command when the caller disconnects. It
// also closes the stream when the container exits. Docker may leave the stream open if the command
// and the container exit at the same time (moby/moby#27626).
func (t *containerTask) killExecOnHangup(ctx context.Context, gone <-chan struct{}, id string, stream *docker.Stream) {
	select {
	case <-ctx.Done():
		return
	case <-t.exited:
		select {
		case <-ctx.Done():
		case <-time.After(execHangupGrace):
			stream.Close()
		}
		return
	case <-gone:
	}
	for _, sig := range []unix.Signal{unix.SIGHUP, unix.SIGKILL} {
		if state, err := t.client.InspectExec(ctx, id); err == nil && state.Running && state.PID > 0 {
			_ = procfs.SignalIf(state.PID, sig, func() bool {
				now, err := t.client.InspectExec(ctx, id)
				return err == nil && now.Running && now.PID == state.PID
			})
		}
		if ctxtime.Sleep(ctx, execHangupGrace) != nil {
			return
		}
	}
	stream.Close() // any remaining process cannot be signaled from here
}

// proxyPipes copies stdin, stdout and stderr between stream and files until the command's output
// ends.
func proxyPipes(stream *docker.Stream, files []*os.File) error {
	go func() {
		_, _ = io.Copy(stream, files[0])
		_ = stream.CloseWrite()
	}()
	return stream.Demux(files[1], files[2])
}

// proxyTerminal copies data between the runtime's terminal and the caller's terminal. The caller's
// terminal is put in raw mode so that bytes pass unchanged.
func (t *containerTask) proxyTerminal(ctx context.Context, id string, stream *docker.Stream, terminal *os.File) error {
	if err := makeRaw(terminal); err != nil {
		return err
	}
	go func() { _, _ = io.Copy(stream, terminal) }()
	go watchTerminalSize(ctx, terminal, func(rows, cols uint16) error { return t.client.ResizeExec(ctx, id, rows, cols) })
	_, err := io.Copy(terminal, stream)
	return err
}
