package exec

import (
	"fmt"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/stop"
)

// SignalTask sends sig to the processes that handle sig in the task in dir. If no process handles
// sig and force is true, the signal is sent anyway. SignalTask returns the number of processes
// signaled.
func SignalTask(dir string, sig unix.Signal, force bool) (processes int, err error) {
	s, err := openExecSession(dir, ExecRequest{}, execWireRequest{Signal: int(sig), Force: force})
	if _, old := StartErrorCode(err); old {
		return 0, fmt.Errorf("the task was started by an older llmos release that cannot forward signals: %w", err)
	}
	if err != nil {
		return 0, err
	}
	defer s.Close()
	return s.signaledCount, nil
}

// forwardSignal delivers a user's signal to the task's processes, excluding exec commands.
func (s *shim) forwardSignal(sig unix.Signal, force bool) int {
	list, send := s.tree.listProcesses, signalProcess
	if k := s.container.Load(); k != nil {
		list, send = k.listProcesses, k.signalProcess
	}
	return stop.ForwardSignal(list(sig), sig, force, send)
}
