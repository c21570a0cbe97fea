package rig

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// KillHost simulates the loss of the agent's host. It kills the agent, its shims and its tasks with
// SIGKILL, and deletes the in-memory checkpoints. Only processes that use this agent's data
// directory are affected.
func (p *Process) KillHost() {
	p.Kill()
	if dir := p.MemoryCheckpointDir(); dir != "" {
		defer os.RemoveAll(dir)
	}
	for range 50 { // a task may fork between two scans
		left := p.Children()
		if len(left) == 0 {
			return
		}
		// Stop all processes first. Otherwise a shim could outlive its task and record a failure.
		for _, sig := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
			for _, pid := range left {
				_ = syscall.Kill(pid, sig)
			}
		}
	}
}

// MemoryCheckpointDir returns the directory of the agent's in-memory checkpoints, or "" if the
// agent has none.
func (p *Process) MemoryCheckpointDir() string {
	link := filepath.Join(p.DataDir, "checkpoints", "memory")
	dir, _ := os.Readlink(link)
	if owner, _ := os.Readlink(filepath.Join(dir, "owner")); owner != link { // the data directory was copied from another agent
		return ""
	}
	return dir
}

// HasTask reports whether the agent has a directory for the task.
func (p *Process) HasTask(task string) bool {
	_, err := os.Stat(filepath.Join(p.DataDir, "tasks", task))
	return err == nil
}

// SignalHost sends sig to the agent and all its Children, for example to simulate a paused host.
func (p *Process) SignalHost(sig syscall.Signal) error {
	err := p.Signal(sig)
	for _, pid := range p.Children() {
		_ = syscall.Kill(pid, sig) // the process may have exited
	}
	return err
}

// KillTask kills the task's main process, but not the shim or the agent.
func (p *Process) KillTask(task string) error { return p.SignalTask(task, syscall.SIGKILL) }

// SignalTask sends sig to the task's main process.
func (p *Process) SignalTask(task string, sig syscall.Signal) error {
	pid, err := p.TaskPID(task)
	if err != nil {
		return err
	}
	return syscall.Kill(pid, sig)
}

// TaskPID returns the PID of the task's main process.
func (p *Process) TaskPID(task string) (int, error) {
	b, err := os.ReadFile(filepath.Join(p.DataDir, "tasks", task, "identity.json"))
	if os.IsNotExist(err) { // a task whose processes may outlive it uses a subdirectory
		b, err = os.ReadFile(filepath.Join(p.DataDir, "tasks", task, "processes", "identity.json"))
	}
	if err != nil {
		return 0, err
	}
	var first struct {
		PID int `json:"pid"`
	}
	if err := json.Unmarshal(b, &first); err != nil || first.PID <= 1 {
		return 0, fmt.Errorf("task %s has no process: %s", task, b)
	}
	return first.PID, nil
}

// Children returns the PIDs of live processes whose environment, arguments, working directory or
// open files refer to the agent's data directory. The agent itself is excluded.
func (p *Process) Children() []int {
	agent := p.Pid()
	users := processesUsing(p.DataDir + string(filepath.Separator))
	return slices.DeleteFunc(users, func(pid int) bool { return pid == agent })
}

// processesUsing returns the PIDs of the other live processes for which usesPath is true.
func processesUsing(inside string) []int {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil
	}
	self := os.Getpid()
	var out []int
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == self {
			continue
		}
		proc := filepath.Join("/proc", e.Name())
		if !isDead(proc) && usesPath(proc, inside) {
			out = append(out, pid)
		}
	}
	return out
}

// usesPath reports whether the given path prefix appears in a process's environment, arguments,
// working directory or open files. proc is the process's directory in /proc.
func usesPath(proc, inside string) bool {
	for _, name := range []string{"environ", "cmdline"} {
		if b, err := os.ReadFile(filepath.Join(proc, name)); err == nil && bytes.Contains(b, []byte(inside)) {
			return true
		}
	}
	if cwd, err := os.Readlink(filepath.Join(proc, "cwd")); err == nil && strings.HasPrefix(cwd+"/", inside) {
		return true
	}
	fds, err := os.ReadDir(filepath.Join(proc, "fd"))
	if err != nil {
		return false
	}
	for _, fd := range fds {
		if target, err := os.Readlink(filepath.Join(proc, "fd", fd.Name())); err == nil && strings.HasPrefix(target, inside) {
			return true
		}
	}
	return false
}

// isDead reports whether a process is a zombie or no longer exists.
func isDead(proc string) bool {
	b, err := os.ReadFile(filepath.Join(proc, "stat"))
	if err != nil {
		return true
	}
	i := bytes.LastIndexByte(b, ')')
	return i < 0 || i+2 >= len(b) || b[i+2] == 'Z' || b[i+2] == 'X'
}

// MemoryRSS returns the resident memory of the process in bytes, or 0 if the process is not
// running.
func (p *Process) MemoryRSS() int64 {
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(p.Pid()), "statm"))
	if err != nil {
		return 0
	}
	fields := strings.Fields(string(b))
	if len(fields) < 2 {
		return 0
	}
	pages, err := strconv.ParseInt(fields[1], 10, 64)
	if err != nil {
		return 0
	}
	return pages * int64(os.Getpagesize())
}

// CPUTicks returns the CPU time that the process has used, in 10 ms ticks.
func (p *Process) CPUTicks() int64 {
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(p.Pid()), "stat"))
	if err != nil {
		return 0
	}
	i := bytes.LastIndexByte(b, ')')
	fields := strings.Fields(string(b[i+1:]))
	if len(fields) < 13 {
		return 0
	}
	user, _ := strconv.ParseInt(fields[11], 10, 64)
	system, _ := strconv.ParseInt(fields[12], 10, 64)
	return user + system
}

// hasTaskID reports whether environ, in the format of /proc/PID/environ, sets LLMOS_TASK_ID.
func hasTaskID(environ []byte) bool {
	return bytes.HasPrefix(environ, []byte("LLMOS_TASK_ID=")) || bytes.Contains(environ, []byte("\x00LLMOS_TASK_ID="))
}
