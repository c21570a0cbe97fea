package procfs

import (
	"os"
	"time"

	"golang.org/x/sys/unix"

	"llmos/proto/util/backoff"
)

// KillIf sends SIGKILL to process pid if check returns true. See SignalIf.
func KillIf(pid int, check func() bool) { _ = SignalIf(pid, unix.SIGKILL, check) }

// SignalIf sends sig to process pid if check returns true. SignalIf opens a pidfd before calling
// check, so the signal cannot reach a process that reuses the PID.
func SignalIf(pid int, sig unix.Signal, check func() bool) error {
	fd, err := unix.PidfdOpen(pid, 0)
	if isNoSuchProcess(err) {
		return nil
	}
	if err != nil {
		return signalWithoutPidfd(pid, sig, check)
	}
	defer unix.Close(fd)
	if !check() {
		return nil
	}
	err = unix.PidfdSendSignal(fd, sig, nil, 0)
	if err == unix.ENOSYS || err == unix.EPERM { // some container runtimes return EPERM for unknown system calls
		return signalWithoutPidfd(pid, sig, check)
	}
	return err
}

// isNoSuchProcess reports whether err from pidfd_open means that no process has the PID. After any
// other error the process may still exist: kernels before 5.3 lack pidfds, some container runtimes
// block the call, and file descriptors may be exhausted.
func isNoSuchProcess(err error) bool { return err == unix.ESRCH || err == unix.EINVAL }

// signalWithoutPidfd implements SignalIf when pidfds are unavailable. The kernel reuses a PID only
// after the process has been reaped and the PID counter has wrapped around. To detect reuse, the
// function compares the process start time before check and immediately before the signal.
func signalWithoutPidfd(pid int, sig unix.Signal, check func() bool) error {
	if pid <= 1 { // kill(2) treats 0 and negative PIDs as process groups
		return nil
	}
	before, err := ReadStat(pid)
	if err != nil || !check() {
		return nil
	}
	if now, err := ReadStat(pid); err != nil || now.StartTicks != before.StartTicks {
		return nil
	}
	if err := unix.Kill(pid, sig); err != unix.ESRCH {
		return err
	}
	return nil
}

// SignalIfSameProcess sends sig to process pid if the process exists and started at startTicks.
func SignalIfSameProcess(pid int, startTicks uint64, sig unix.Signal) error {
	return SignalIf(pid, sig, func() bool { stat, err := ReadStat(pid); return err == nil && stat.StartTicks == startTicks })
}

// WaitForExit blocks until process pid exits. The process need not be a child of the caller.
func WaitForExit(pid int) {
	fd, err := unix.PidfdOpen(pid, 0)
	if isNoSuchProcess(err) {
		return
	}
	if err != nil {
		pollForExit(pid)
		return
	}
	_ = unix.SetNonblock(fd, true) // lets the Go poller wait without blocking a thread
	process := os.NewFile(uintptr(fd), "process")
	defer process.Close()
	c, err := process.SyscallConn()
	if err == nil {
		err = c.Read(pidfdHasExited)
	}
	if err != nil {
		pollForExit(pid)
	}
}

// pidfdHasExited reports whether the process that the pidfd refers to has exited.
func pidfdHasExited(fd uintptr) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return err == nil && n > 0
}

// pollForExit polls /proc until process pid exits. It is the fallback when pidfds are unavailable.
func pollForExit(pid int) {
	first, err := ReadStat(pid)
	retry := backoff.New(2*time.Millisecond, 100*time.Millisecond)
	for err == nil && hasLiveThreads(pid, first.StartTicks) {
		time.Sleep(retry.Next())
	}
}

// hasLiveThreads reports whether the process with the given PID and start time has any threads
// left. The main thread may exit first, but the process's files stay open until the last thread
// exits.
func hasLiveThreads(pid int, startTicks uint64) bool {
	stat, err := ReadStat(pid)
	if err != nil || stat.StartTicks != startTicks {
		return false
	}
	threads, err := os.ReadDir(Dir(pid) + "/task")
	return err == nil && (len(threads) > 1 || !stat.HasExited())
}
