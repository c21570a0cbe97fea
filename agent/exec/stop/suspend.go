package stop

import (
	"context"
	"errors"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/proto/util/ctxtime"
)

const suspendPollInterval = 200 * time.Microsecond

// Suspend stops all listed processes with signals, and waits until they have stopped. A parent stops before
// its children and resumes after them, so a shell never sees a stopped job. resume returns an error if another
// signal has resumed a process early.
func Suspend(ctx context.Context, list func() []*Process, send func(*Process, unix.Signal)) (resume func() error, err error) {
	var suspended []*Process
	resume = func() (err error) {
		for _, p := range slices.Backward(suspended) {
			if !p.isStopped() {
				err = errors.New("a signal resumed the task")
			}
			send(p, unix.SIGCONT)
		}
		return err
	}
	for { // a process can fork until it has stopped
		before := len(suspended)
		for _, p := range Flatten(list()) {
			if p.isStopped() {
				continue
			}
			send(p, unix.SIGSTOP)
			suspended = append(suspended, p)
			for !p.isStopped() {
				if err := ctxtime.Sleep(ctx, suspendPollInterval); err != nil {
					_ = resume()
					return nil, err
				}
			}
			// Programs such as script and sudo stop themselves if a SIGCHLD says that their child has stopped.
			// The kernel drops that signal while this one is pending.
			if len(p.children) > 0 {
				send(p, unix.SIGCHLD)
			}
		}
		if len(suspended) == before {
			return resume, nil
		}
	}
}

// isStopped reports whether no thread of p can run.
func (p *Process) isStopped() bool {
	threads, _ := os.ReadDir(procfs.Dir(p.PID) + "/task")
	return !slices.ContainsFunc(threads, func(thread os.DirEntry) bool {
		id, _ := strconv.Atoi(thread.Name())
		stat, err := procfs.ReadStat(id)
		return err == nil && !stat.HasExited() && stat.State != 'T' && stat.State != 't'
	})
}

// Flatten returns the processes of trees, each parent before its children.
func Flatten(trees []*Process) (all []*Process) {
	for _, root := range trees {
		root.walk(func(p *Process) { all = append(all, p) })
	}
	return all
}

// IsShell reports whether p runs a shell.
func (p *Process) IsShell() bool { return slices.Contains(shellPrograms, p.program) }
