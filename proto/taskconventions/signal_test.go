package taskconventions

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestStopSignalNamesMatchKernelNumbers(t *testing.T) {
	for _, name := range StopSignalNames() {
		if got, want := StopSignal(name), unix.SignalNum(name); want == 0 || got != want {
			t.Errorf("StopSignal(%s) = %d, want the kernel's number %d", name, got, want)
		}
		if !IsStopSignal(name) {
			t.Errorf("IsStopSignal(%s) = false for a name from StopSignalNames(), want true", name)
		}
	}
}

func TestStopSignalParsesNameOrDefaultsToSIGTERM(t *testing.T) {
	for name, want := range map[string]syscall.Signal{"": syscall.SIGTERM, "INT": syscall.SIGINT, "usr1": syscall.SIGUSR1, "SIGSTOP": syscall.SIGTERM} {
		if got := StopSignal(name); got != want {
			t.Errorf("StopSignal(%q) = %v, want %v", name, got, want)
		}
	}
	for _, name := range []string{"", "TERM", "SIGSTOP"} {
		if IsStopSignal(name) {
			t.Errorf("IsStopSignal(%q) = true, want false", name)
		}
	}
}

func TestParseSignalMatchesKernelNumbers(t *testing.T) {
	for want := syscall.Signal(1); want <= unix.SIGSYS; want++ {
		if got := ParseSignal(unix.SignalName(want)); got != want {
			t.Errorf("ParseSignal(%s) = %d, want %d", unix.SignalName(want), got, want)
		}
	}
}
