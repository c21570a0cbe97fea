package cgroup

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file starts a program in a v2 cgroup, so that the program never executes outside the cgroup.
// If clone3 is unavailable because of an old kernel or a seccomp filter, the process is moved into
// the cgroup before the first instruction.

// ForkExecInGroup starts a program in the v2 cgroup whose directory is group. An empty group means
// no cgroup. If the directory does not exist, the program is not started. The caller must be locked
// to an OS thread, and no other goroutine may wait for children during the call.
func ForkExecInGroup(group, path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	if group == "" {
		return syscall.ForkExec(path, argv, attr)
	}
	dir, err := os.Open(group)
	if err != nil {
		return 0, fmt.Errorf("cannot move the process into the task's cgroup: %v", err) // not wrapped, so that ENOENT is not blamed on the program
	}
	defer dir.Close()
	attr.Sys.UseCgroupFD, attr.Sys.CgroupFD = true, int(dir.Fd())
	if pid, err = syscall.ForkExec(path, argv, attr); err == nil || canCloneIntoCgroup() {
		return pid, err
	}
	attr.Sys.UseCgroupFD = false
	return forkExecWithPtrace(group, path, argv, attr)
}

// RunOffMainThread runs f on a locked OS thread other than the main thread. The kernel charges a
// process's memory to the cgroup of the main thread, so the main thread must not join a task's
// cgroup.
func RunOffMainThread(f func()) {
	runtime.LockOSThread()
	if unix.Gettid() != os.Getpid() {
		f()
		return
	}
	done := make(chan struct{})
	go func() { defer close(done); RunOffMainThread(f) }()
	<-done
}

// cloneArgs is the kernel's struct clone_args as of Linux 5.7.
type cloneArgs struct {
	flags, pidFD, childTID, parentTID, exitSignal, stack, stackSize, tls, setTID, setTIDSize, cgroup uint64
}

// canCloneIntoCgroup reports whether the calling thread can use clone3 with CLONE_INTO_CGROUP
// (Linux 5.7). The result can differ between threads, because seccomp filters are per thread.
//
// The probe passes an invalid file descriptor, so nothing is forked. Only a kernel that supports
// the flag returns EBADF. CLONE_VM avoids copying the address space before the check.
func canCloneIntoCgroup() bool {
	args := cloneArgs{flags: unix.CLONE_INTO_CGROUP | unix.CLONE_VM | unix.CLONE_VFORK, exitSignal: uint64(unix.SIGCHLD), cgroup: math.MaxInt32}
	_, _, errno := unix.RawSyscall(unix.SYS_CLONE3, uintptr(unsafe.Pointer(&args)), unsafe.Sizeof(args), 0)
	return errno == unix.EBADF
}

// forkExecWithPtrace starts the program under ptrace, which suspends the process before the first
// instruction. It then moves the process into the cgroup and detaches. If ptrace is also denied,
// the process is moved while running, and any children forked before the move stay outside the
// cgroup.
func forkExecWithPtrace(group, path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	attr.Sys.Ptrace = true
	if pid, err = syscall.ForkExec(path, argv, attr); err == unix.EPERM || err == unix.ENOSYS {
		attr.Sys.Ptrace = false
		pid, err = syscall.ForkExec(path, argv, attr)
	}
	if err != nil {
		return 0, err
	}
	if attr.Sys.Ptrace {
		if err := waitForPtraceStop(pid); err != nil {
			return 0, err
		}
	}
	err = os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
	if err != nil {
		_ = unix.Kill(pid, unix.SIGKILL) // an unreaped child, so the PID cannot have been reused
		_, _ = unix.Wait4(pid, nil, 0, nil)
		return 0, fmt.Errorf("cannot move the process into the task's cgroup: %v", err) // not wrapped, so that ENOENT is not blamed on the program
	}
	if attr.Sys.Ptrace {
		err = unix.PtraceDetach(pid)
	}
	return pid, err
}

// waitForPtraceStop waits until a traced child stops after exec.
func waitForPtraceStop(pid int) error {
	for {
		var status unix.WaitStatus
		_, err := unix.Wait4(pid, &status, 0, nil)
		switch {
		case err == unix.EINTR:
		case err != nil:
			return err
		case status.Stopped():
			return nil
		default:
			return fmt.Errorf("the process exited before its program started: %v", status)
		}
	}
}
