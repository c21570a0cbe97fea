package exec

import (
	"bytes"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
	"llmos/proto/util/backoff"
)

// processTree tracks the processes of a task that the shim forked. The shim is the subreaper, so
// orphans become the shim's children, and the tree has exited when the shim has no children. A PID
// cannot be reused until the child is reaped. The same goroutine reaps and kills, so a kill never
// reaches an unrelated process.
type processTree struct {
	group  *cgroup.Group
	pid    int
	reaped bool
	status unix.WaitStatus

	mu      sync.Mutex                     // held while reaping, and while starting or signaling exec commands
	execs   map[int]chan<- unix.WaitStatus // unreaped exec commands, by PID
	members map[int]bool                   // the entries of execs that are stopped and suspended with the task
	empty   bool                           // no children remain, so a new child would never be reaped
}

// startExec calls fork to start an exec command. The command's wait status is sent to ended, which
// must be buffered.
func (t *processTree) startExec(ended chan<- unix.WaitStatus, fork func() (int, error)) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.empty {
		return 0, ErrNoTask
	}
	pid, err := fork()
	if err != nil {
		return 0, err
	}
	if t.execs == nil {
		t.execs = map[int]chan<- unix.WaitStatus{}
	}
	t.execs[pid] = ended
	return pid, nil
}

// startMember is like startExec for a process that is part of the task.
func (t *processTree) startMember(ended chan<- unix.WaitStatus, fork func() (int, error)) error {
	_, err := t.startExec(ended, func() (int, error) {
		pid, err := fork()
		if t.members == nil {
			t.members = map[int]bool{}
		}
		t.members[pid] = err == nil
		return pid, err
	})
	return err
}

// signalExec signals the process group of an exec command, unless the command has been reaped.
func (t *processTree) signalExec(pid int, sig unix.Signal) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.execs[pid] != nil {
		_ = unix.Kill(-pid, sig)
	}
}

// reapChildren reaps all children that have exited. It reports whether the task's first process has
// exited (ended) and whether no children remain (empty).
func (t *processTree) reapChildren() (ended, empty bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if err == unix.EINTR {
			continue
		}
		if err == unix.ECHILD {
			t.empty = true
			return t.reaped, true
		}
		if err != nil || pid == 0 {
			return t.reaped, false
		}
		if !status.Exited() && !status.Signaled() {
			continue
		}
		if pid == t.pid {
			t.reaped, t.status = true, status
		}
		if exec := t.execs[pid]; exec != nil {
			delete(t.execs, pid)
			delete(t.members, pid)
			exec <- status
		}
	}
}

// listProcesses returns the task's process trees, excluding exec commands.
func (t *processTree) listProcesses(sig unix.Signal) []*stop.Process {
	exec := func(pid int) bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.execs[pid] != nil && !t.members[pid]
	}
	return stop.ListProcessTrees(os.Getpid(), false, exec, sig)
}

// kill sends SIGKILL to the task's cgroup, the task's process group and the shim's children. Killed
// processes may leave children, so the caller repeats kill until reapChildren reports an empty
// tree.
func (t *processTree) kill() {
	t.group.Kill()
	if !t.reaped {
		_ = unix.Kill(-t.pid, unix.SIGKILL)
	}
	self := os.Getpid()
	for _, pid := range procfs.ListPIDs() {
		if stat, err := procfs.ReadStat(pid); err == nil && stat.PPID == self && stat.State != 'Z' {
			_ = unix.Kill(pid, unix.SIGKILL) // an unreaped child, so the PID cannot have been reused
		}
	}
}

// killOrphanProcesses kills the processes of a dead or blocked shim: members of the cgroup, the
// first process as identified by id, and processes whose environment names the task directory. It
// reports whether all of the processes except ignoredPID exited before the deadline.
func killOrphanProcesses(dir string, id *TaskIdentity, group *cgroup.Group, ignoredPID int, deadline time.Time) bool {
	retry := backoff.New(2*time.Millisecond, 200*time.Millisecond)
	for {
		left := len(slices.DeleteFunc(group.PIDs(), func(pid int) bool { return pid == ignoredPID }))
		if left > 0 {
			group.Kill()
		}
		if id != nil && id.BootID == procfs.BootID() && isProcessAlive(id) {
			left++
			procfs.KillIf(id.PID, func() bool { return isProcessAlive(id) })
		}
		left += killByTaskDirEnv(dir)
		if left == 0 {
			return true
		}
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(retry.Next())
	}
}

func isProcessAlive(id *TaskIdentity) bool { return procfs.IsAlive(id.PID, id.StartTicks) }

// taskDirEnvPrefix starts the environment entry that identifies a task's processes when there is no
// cgroup.
const taskDirEnvPrefix = "LLMOS_TASK_DIR="

// killByTaskDirEnv kills the processes whose environment names the task directory, and returns the
// number found.
func killByTaskDirEnv(dir string) int {
	seen := 0
	for _, pid := range procfs.ListPIDs() {
		if pid != os.Getpid() && hasTaskDirEnv(pid, dir) {
			seen++
			procfs.KillIf(pid, func() bool { return hasTaskDirEnv(pid, dir) })
		}
	}
	return seen
}

func hasTaskDirEnv(pid int, dir string) bool {
	env, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
	if err != nil || len(env) == 0 {
		return false
	}
	for entry := range bytes.SplitSeq(env, []byte{0}) {
		if value, ok := bytes.CutPrefix(entry, []byte(taskDirEnvPrefix)); ok && string(value) == dir {
			return true
		}
	}
	return false
}
