package stop

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// execTimeout limits how long ForwardSignal waits for the commands that shells are starting.
const execTimeout = 2 * time.Second

// nonFatalSignals are the signals that do not terminate a process by default. ForwardSignal sends
// these signals to every process.
var nonFatalSignals = []unix.Signal{unix.SIGCONT, unix.SIGSTOP, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU, unix.SIGCHLD, unix.SIGURG, unix.SIGWINCH}

// ForwardSignal delivers sig to a task without terminating processes that lack a handler, and
// returns the number of processes signaled.
//
// As with the stop signal, only the topmost process with a handler in each branch receives sig.
// Otherwise sig would kill a shell that wraps a training program. If no process handles sig and
// force is true, every process receives sig.
func ForwardSignal(roots []*Process, sig unix.Signal, force bool, send func(p *Process, sig unix.Signal)) (signaled int) {
	deliver := func(p *Process) {
		send(p, sig)
		signaled++
	}
	var first func(p *Process)
	first = func(p *Process) {
		if p.isSignalTarget() {
			deliver(p)
			return
		}
		for _, c := range p.children {
			first(c)
		}
	}
	if !slices.Contains(nonFatalSignals, sig) {
		dropInheritedHandlers(roots, sig, time.Now().Add(execTimeout))
		dropExitHandlers(roots, sig)
		for _, p := range roots {
			first(p)
		}
		if signaled > 0 || !force {
			return signaled
		}
	}
	for _, p := range roots {
		p.walk(func(p *Process) {
			if p.isAlive() {
				deliver(p)
			}
		})
	}
	return signaled
}

// dropExitHandlers corrects the snapshot of shells that would catch sig and then exit. A stop does
// not need the correction, because a stop is meant to run the EXIT trap.
func dropExitHandlers(roots []*Process, sig unix.Signal) {
	for _, root := range roots {
		root.walk(func(p *Process) {
			if p.catchesOnlyToExit(sig) {
				p.catches, p.blocks = false, false
			}
		})
	}
}
