package daemonutil

import (
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
)

// This file lets a daemon run as process 1 of a container.

// initChildEnvVar is set in the environment of the process that RunAsInit starts.
const initChildEnvVar = "LLMOS_INIT_CHILD"

// isInitChild is true if RunAsInit started this process.
var isInitChild = takeInitChildEnvVar()

// takeInitChildEnvVar reports whether initChildEnvVar is set. It removes the variable, so that the
// daemon's own children do not inherit the variable.
func takeInitChildEnvVar() bool {
	isSet := os.Getenv(initChildEnvVar) != ""
	_ = os.Unsetenv(initChildEnvVar) // fails only for an invalid name
	return isSet
}

// singleChildInits are the init programs that end their container when their child exits.
var singleChildInits = []string{"tini", "tini-static", "docker-init", "podman-init", "catatonit", "dumb-init"}

// RunAsInit runs this program again as a child, forwards signals to it, and reaps all orphans until
// the child exits. It returns the child's exit code. A separate process has to do the reaping,
// because waiting for any child would take exit statuses away from os/exec.
func RunAsInit() (int, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	signals := make(chan os.Signal, 8)
	signal.Reset()
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT)
	// The child has its own session, so that a terminal does not signal both processes.
	child, err := syscall.ForkExec(self, os.Args, &syscall.ProcAttr{Env: append(os.Environ(), initChildEnvVar+"=1"), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err != nil {
		return 0, fmt.Errorf("cannot start %s: %w", self, err)
	}
	go func() {
		for s := range signals {
			_ = syscall.Kill(child, s.(syscall.Signal)) // the child may have exited
		}
	}()
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case err != nil && err != syscall.EINTR:
			return 0, err
		case pid == child && status.Signaled():
			return 128 + int(status.Signal()), nil
		case pid == child:
			return status.ExitStatus(), nil
		}
	}
}

// IsMainProcessOfContainer reports whether every other process of the container is killed when this
// process exits.
func IsMainProcessOfContainer() bool {
	if os.Getppid() != 1 {
		return false
	}
	name, _ := os.ReadFile("/proc/1/comm")
	return isInitChild || slices.Contains(singleChildInits, strings.TrimSpace(string(name)))
}
