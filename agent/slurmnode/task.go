package slurmnode

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
	"llmos/proto/slurm"
)

// taskSpec describes the process of a task or of the batch script.
type taskSpec struct {
	Command  []string
	Dir      string
	Env      slurm.Env
	Umask    int
	Terminal bool // the standard input becomes the controlling terminal
}

// task is a started process with its descendants. All methods are safe for concurrent use.
type task interface {
	// signal signals the first process. As in Slurm with proctrack/cgroup, only SIGKILL, SIGSTOP and
	// SIGCONT also reach the descendants.
	signal(sig syscall.Signal)
	// stop stops the processes as llmos stops any task, and kills them after the grace period.
	stop(grace time.Duration)
	// wait waits for the first process, and for the other processes during a stop.
	wait() exit
	// cleanUp kills the remaining processes. It must be called once, after wait.
	cleanUp()
}

// execError is a failure to execute a task's program.
type execError struct {
	Program string
	Errno   syscall.Errno
}

func (e *execError) Error() string {
	return fmt.Sprintf("execve(): %s: %s", e.Program, capitalize(e.Errno.Error()))
}

// localTask is a task that this process has started, as the leader of a process group.
type localTask struct {
	pid      int
	oomKills int64 // of the job on this node, when the task started

	mu       sync.Mutex
	stopped  chan struct{} // nil before stop; closed when the stop is over
	isKilled bool
	reaped   chan struct{}
}

// startLocalTask starts a task with the given standard streams.
func startLocalTask(spec taskSpec, streams [3]*os.File) (*localTask, error) {
	spec.Env["PWD"] = spec.Dir
	path := findProgram(spec.Command[0], spec.Dir, spec.Env)
	argv := spec.Command
	if isExecutable(resolvePath(spec.Dir, path)) { // otherwise ForkExec must return the error
		path, argv = withLimits(path, argv, spec.Env)
	}
	attr := &syscall.ProcAttr{
		Dir:   spec.Dir,
		Env:   spec.Env.Entries(),
		Files: []uintptr{streams[0].Fd(), streams[1].Fd(), streams[2].Fd()},
		Sys:   &syscall.SysProcAttr{Setpgid: !spec.Terminal, Setsid: spec.Terminal, Setctty: spec.Terminal},
	}
	t := &localTask{oomKills: countOOMKills(), reaped: make(chan struct{})}
	var err error
	withUmask(spec.Umask, func() { t.pid, err = syscall.ForkExec(path, argv, attr) })
	if errno, ok := err.(syscall.Errno); ok {
		return nil, &execError{spec.Command[0], errno}
	}
	return t, err
}

// unlessReaped calls do while the task's process ID is valid.
func (t *localTask) unlessReaped(do func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	select {
	case <-t.reaped:
	default:
		do()
	}
}

func (t *localTask) signal(sig syscall.Signal) {
	t.unlessReaped(func() {
		if sig != syscall.SIGKILL && sig != syscall.SIGSTOP && sig != syscall.SIGCONT {
			_ = syscall.Kill(t.pid, sig)
			return
		}
		t.isKilled = t.isKilled || sig == syscall.SIGKILL
		trees := t.list(sig)
		_ = syscall.Kill(-t.pid, sig)
		stop.ForwardSignal(trees, sig, true, signalProcess)
	})
}

// signalGroup signals the task's process group.
func (t *localTask) signalGroup(sig syscall.Signal) {
	t.unlessReaped(func() { _ = syscall.Kill(-t.pid, sig) })
}

func (t *localTask) list(sig syscall.Signal) []*stop.Process { return stop.ListGroupTrees(t.pid, sig) }

func signalProcess(p *stop.Process, sig syscall.Signal) {
	_ = procfs.SignalIfSameProcess(p.PID, p.StartTicks, sig)
}

func (t *localTask) stop(grace time.Duration) {
	t.unlessReaped(func() {
		if t.stopped != nil {
			return
		}
		t.stopped = make(chan struct{})
		over := stop.Start(stop.Request{Signal: syscall.SIGTERM, Grace: grace, List: t.list, Send: signalProcess}, t.reaped)
		go func() {
			defer close(t.stopped)
			<-over
			t.signal(syscall.SIGKILL)
		}()
	})
}

func (t *localTask) wait() exit {
	result := waitForExit(t.pid)
	t.mu.Lock()
	stopped, isKilled := t.stopped, t.isKilled
	t.mu.Unlock()
	if stopped != nil {
		<-stopped
	}
	result.OutOfMemory = result.shellCode() != 0 && stopped == nil && !isKilled && countOOMKills() > t.oomKills
	return result
}

func (t *localTask) cleanUp() {
	t.unlessReaped(func() {
		_ = syscall.Kill(-t.pid, syscall.SIGKILL)
		_, _ = syscall.Wait4(t.pid, nil, 0, nil)
		close(t.reaped)
	})
}

// ownCgroup returns the cgroup that limits the memory of this process.
var ownCgroup = sync.OnceValue(func() *cgroup.Group {
	table, _ := os.ReadFile("/proc/self/cgroup")
	name := ""
	for line := range strings.Lines(string(table)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) == 3 && (fields[1] == "memory" || fields[1] == "" && name == "") {
			name = fields[2]
		}
	}
	return cgroup.Open(cgroup.DetectHierarchies(), strings.TrimPrefix(name, "/"))
})

func countOOMKills() int64 { return ownCgroup().OOMKills() }
