package taskconventions

import (
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// This file defines the signals that a job can use to stop its tasks. Job validation and agents use
// the same table, so every accepted name can be delivered.

// stopSignals lists the allowed stop signals in display order. The first entry is the default.
var stopSignals = []string{"SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGABRT", "SIGALRM", "SIGKILL"}

// linuxSignals lists the signals of Linux on x86-64 and arm64 by number. Tasks run on Linux, so a
// client on another system must not use that system's signals.
var linuxSignals = []string{1: "SIGHUP", "SIGINT", "SIGQUIT", "SIGILL", "SIGTRAP", "SIGABRT", "SIGBUS", "SIGFPE", "SIGKILL", "SIGUSR1",
	"SIGSEGV", "SIGUSR2", "SIGPIPE", "SIGALRM", "SIGTERM", "SIGSTKFLT", "SIGCHLD", "SIGCONT", "SIGSTOP", "SIGTSTP", "SIGTTIN", "SIGTTOU",
	"SIGURG", "SIGXCPU", "SIGXFSZ", "SIGVTALRM", "SIGPROF", "SIGWINCH", "SIGIO", "SIGPWR", "SIGSYS"}

// signalNumber returns the Linux signal with the given name, or 0.
func signalNumber(name string) syscall.Signal {
	return syscall.Signal(max(0, slices.Index(linuxSignals, name)))
}

// StopSignalNames returns the names of the allowed stop signals.
func StopSignalNames() []string { return slices.Clone(stopSignals) }

// IsStopSignal reports whether name is in StopSignalNames.
func IsStopSignal(name string) bool { return slices.Contains(stopSignals, name) }

// CanonicalSignalName converts a name such as TERM or term to SIGTERM. It does not check that the
// signal exists.
func CanonicalSignalName(text string) string {
	upper := strings.ToUpper(text)
	if upper == "" || strings.HasPrefix(upper, "SIG") {
		return upper
	}
	return "SIG" + upper
}

// StopSignal returns the named stop signal. It returns SIGTERM for an empty or unknown name,
// because a task must be stoppable even if a newer release accepted the name.
func StopSignal(name string) syscall.Signal {
	if name = CanonicalSignalName(name); !IsStopSignal(name) {
		name = stopSignals[0]
	}
	return signalNumber(name)
}

// maxSignal is the highest signal number on Linux.
const maxSignal = 64

// ParseSignal parses a signal number or a signal name, with or without the SIG prefix. It returns 0
// if there is no such signal.
func ParseSignal(text string) syscall.Signal {
	if n, err := strconv.Atoi(text); err == nil {
		if n < 1 || n > maxSignal {
			n = 0
		}
		return syscall.Signal(n)
	}
	return signalNumber(CanonicalSignalName(text))
}
