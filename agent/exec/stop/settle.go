package stop

import (
	"maps"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// This file corrects snapshots that were taken while a shell was starting a command.

// listSettled calls list until the task's shells have slept through a whole scan, or until the
// deadline. An earlier snapshot can lack a shell's newest command. That command would get no
// signal, and would delay the shell's trap for the whole grace period.
func listSettled(list func() []*Process, deadline time.Time) []*Process {
	var previous map[processKey]string
	for {
		roots := list()
		hasHandler := slices.ContainsFunc(roots, func(p *Process) bool { return p.anyInTree((*Process).handlesSignal) })
		switches, running := shellActivity(roots)
		settled := !running && maps.Equal(switches, previous)
		if settled || !hasHandler || time.Now().After(deadline) {
			return roots
		}
		previous = switches
		if running {
			time.Sleep(minPollInterval)
		}
	}
}

// shellActivity returns the context switch counters of the shells, and whether any shell is running.
func shellActivity(roots []*Process) (switches map[processKey]string, running bool) {
	switches = map[processKey]string{}
	for _, root := range roots {
		root.walk(func(p *Process) {
			if !p.ContainerOnly && slices.Contains(shellPrograms, p.program) {
				switches[p.key()] = p.contextSwitches
				running = running || isRunningState(p.state)
			}
		})
	}
	return switches, running
}

// isRunningState reports whether a process is runnable or in an uninterruptible wait, such as vfork.
func isRunningState(state byte) bool { return state == 'R' || state == 'D' }

// dropInheritedHandlers corrects the snapshot of commands that a shell was starting. Between fork
// and exec, such a command has the shell's handlers and signal mask. It would receive sig in place
// of the shell, and the shell's trap would not run.
func dropInheritedHandlers(roots []*Process, sig unix.Signal, deadline time.Time) {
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

// reloadAfterExec rereads the status of p once p has called exec, is asleep or has exited. A
// subshell may never call exec, but it resets the inherited handlers before it first sleeps.
func (p *Process) reloadAfterExec(sig unix.Signal, deadline time.Time) {
	for ; time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		stat, err := procfs.ReadStat(p.PID)
		if err != nil || stat.StartTicks != p.StartTicks {
			p.state = 'X'
			return
		}
		if !isRunningState(stat.State) || !stat.BeforeExec && p.hasArguments() {
			p.state = stat.State
			p.loadStatus(sig)
			return
		}
	}
}

// hasArguments reports whether p has a command line. During exec, the kernel first clears the flag
// of Stat.BeforeExec, then resets the signal handlers, and then sets the command line.
func (p *Process) hasArguments() bool {
	arguments, _ := os.ReadFile(procfs.Dir(p.PID) + "/cmdline")
	return len(arguments) > 0
}
