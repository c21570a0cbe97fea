package stop

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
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
		dropInheritedHandlers(roots, sig)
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

// dropInheritedHandlers corrects the snapshot of commands that a shell was starting. Between fork
// and exec, such a command has the shell's handlers and signal mask. It would receive sig in place
// of the shell, and the shell's trap would not run.
func dropInheritedHandlers(roots []*Process, sig unix.Signal) {
	deadline := time.Now().Add(execTimeout)
	for _, root := range roots {
		root.walk(func(p *Process) {
			if p.ContainerOnly || !slices.Contains(shellPrograms, p.program) {
				return
			}
			for _, c := range p.children {
				if c.handlesSignal() {
					c.reloadAfterExec(sig, deadline)
				}
			}
		})
	}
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

// reloadAfterExec rereads the status of p once p has called exec, is asleep or has exited. A
// subshell may never call exec, but it resets the inherited handlers before it first sleeps.
func (p *Process) reloadAfterExec(sig unix.Signal, deadline time.Time) {
	for ; time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		stat, err := procfs.ReadStat(p.PID)
		if err != nil || stat.StartTicks != p.StartTicks {
			p.state = 'X'
			return
		}
		if !stat.BeforeExec || stat.State != 'R' && stat.State != 'D' {
			p.state = stat.State
			p.loadStatus(sig)
			return
		}
	}
}
