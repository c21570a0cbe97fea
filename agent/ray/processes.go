package ray

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"sync"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
)

// A reaper starts child processes and collects the exit codes of all children.
type reaper struct {
	mu      sync.Mutex // held while a child starts, so that its exit is not missed
	waiting map[int]chan<- int
}

// startReaper makes this process the parent of its orphaned descendants. Otherwise Ray's daemons
// would become children of the shim, which would send them the stop signal before the job's command
// has saved.
func startReaper() (*reaper, error) {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return nil, fmt.Errorf("cannot supervise Ray's processes: %w", err)
	}
	r := &reaper{waiting: map[int]chan<- int{}}
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, unix.SIGCHLD)
	go func() {
		for range exits {
			r.reap()
		}
	}()
	return r, nil
}

// start starts cmd. exited receives the exit code as a shell would report it.
func (r *reaper) start(cmd *exec.Cmd) (pid int, exited <-chan int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := cmd.Start(); err != nil {
		return 0, nil, err
	}
	code := make(chan int, 1)
	r.waiting[cmd.Process.Pid] = code
	return cmd.Process.Pid, code, nil
}

func (r *reaper) reap() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if pid <= 0 {
			return
		}
		code := status.ExitStatus()
		if status.Signaled() {
			code = 128 + int(status.Signal())
		}
		if exited := r.waiting[pid]; exited != nil {
			exited <- code
			delete(r.waiting, pid)
		}
	}
}

// killDescendants kills Ray's processes and waits for them to exit. `ray stop` is no alternative,
// because it also kills the Ray processes of other jobs.
func killDescendants() {
	const maxGenerations = 32 // the shim kills any process that remains
	for range maxGenerations {
		children := stop.ListProcessTrees(os.Getpid(), false, func(int) bool { return false }, unix.SIGKILL)
		if len(children) == 0 {
			return
		}
		for _, p := range children {
			signalProcess(p, unix.SIGKILL)
		}
		for _, p := range children { // the children of p then become children of this process
			procfs.WaitForExit(p.PID)
		}
	}
}

func signalProcess(p *stop.Process, sig unix.Signal) {
	_ = procfs.SignalIfSameProcess(p.PID, p.StartTicks, sig) // the process may have exited
}
