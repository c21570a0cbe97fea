package sandbox

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// AdoptPIDNamespace prepares a process that was started in a PID namespace other than that of /proc.
// Package procfs then reads the processes of this namespace, and each View gets a matching /proc.
//
// The process stays in its mount namespace, so that it keeps seeing the mounts of the host.
func AdoptPIDNamespace() (err error) {
	fd := -1
	onTemporaryThread(func() {
		if err = mountOwnProc(); err == nil {
			fd, err = unix.Open("/proc", unix.O_PATH|unix.O_CLOEXEC, 0) // keeps the mount usable after the thread exits
			randomizeNextPID()
		}
	})
	if err != nil {
		return fmt.Errorf("mount /proc for the PID namespace: %w", err)
	}
	procfs.UseRoot(fd)
	return nil
}

// WithOwnProc calls f on a thread whose /proc matches the PID namespace of this process. Use it to
// start a program that takes a PID.
func WithOwnProc(f func()) {
	if !procfs.HasOwnRoot() {
		f()
		return
	}
	onTemporaryThread(func() {
		if mountOwnProc() == nil {
			f()
		}
	})
}

func mountOwnProc() error {
	if err := unshareMounts(); err != nil {
		return err
	}
	return unix.Mount("proc", "/proc", "proc", procMountFlags, "")
}

// randomizeNextPID makes it unlikely that two namespaces use the same PIDs. CUDA and Open MPI derive
// names in /dev/shm from a PID, and attempts may share that directory.
func randomizeNextPID() {
	text, _ := os.ReadFile("/proc/sys/kernel/pid_max")
	limit, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if limit > 0 {
		_ = os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(strconv.Itoa(rand.IntN(limit))), 0)
	}
}

// InPIDNamespaceOf calls start on a thread whose children start in the given open PID namespace.
func InPIDNamespaceOf(namespace *os.File, start func() error) (err error) {
	onTemporaryThread(func() {
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWPID); err == nil {
			err = start()
		}
	})
	return err
}
