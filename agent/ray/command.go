package ray

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/stop"
)

// maxStopTime bounds a graceful stop of the command. The shim enforces the job's grace period.
const maxStopTime = 7 * 24 * time.Hour

// runCommand runs the job's command and returns its exit code. It delivers the task's signals by the
// shim's rules, but only to the command's processes, so Ray keeps running while the command saves.
// It returns early if closedPort receives the name of a daemon's port.
func (t *task) runCommand(closedPort <-chan string) (int, error) {
	cmd := exec.Command(t.command[0], t.command[1:]...)
	if errors.Is(cmd.Err, exec.ErrDot) { // the job's PATH may contain relative directories
		cmd.Err = nil
	}
	cmd.Env = t.env
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	_, exited, err := t.children.start(cmd)
	if err != nil {
		return commandError(err)
	}
	for {
		select {
		case code := <-exited:
			return code, nil
		case port := <-closedPort:
			return exitRayFailed, t.daemonError(port)
		case received := <-t.otherSignals:
			sig := received.(syscall.Signal)
			if stop.ForwardSignal(t.commandProcesses(sig), sig, false, signalProcess) == 0 {
				logf("ignored %s, because the command has no handler for that signal", unix.SignalName(sig))
			}
		case <-t.stopped.Done():
			<-stop.Start(stop.Request{Signal: t.stopSignal, Grace: maxStopTime, List: t.commandProcesses, Send: signalProcess}, nil)
			return <-exited, nil
		}
	}
}

// commandProcesses returns the process trees of the job's command, including orphaned processes.
func (t *task) commandProcesses(sig unix.Signal) []*stop.Process {
	belongsToRay := func(pid int) bool {
		session, err := unix.Getsid(pid)
		return err == nil && session == t.raySession
	}
	return stop.ListProcessTrees(os.Getpid(), false, belongsToRay, sig)
}

// commandError returns the task's result if the job's command cannot start.
func commandError(err error) (int, error) {
	code := processsetup.ExitNotExecutable
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		code = processsetup.ExitNotFound
	}
	return code, fmt.Errorf("cannot run the job's command: %w", err)
}
