package taskconventions

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestStopSignalNamesMatchKernelNumbers(t *testing.T) {
	for _, name := range StopSignalNames() {
		if got, want := StopSignal(name), unix.SignalNum(name); want == 0 || got != want {
			t.Errorf("%s stops with signal %d, the kernel's is %d", name, got, want)
		}
		if !IsStopSignal(name) {
			t.Errorf("%s is a name and not valid", name)
		}
	}
}

func TestStopSignalParsesNameOrDefaultsToSIGTERM(t *testing.T) {
	for name, want := range map[string]syscall.Signal{"": syscall.SIGTERM, "INT": syscall.SIGINT, "usr1": syscall.SIGUSR1, "SIGSTOP": syscall.SIGTERM} {
		if got := StopSignal(name); got != want {
			t.Errorf("Stop(%q) is %v, want %v", name, got, want)
		}
	}
	for _, name := range []string{"", "TERM", "SIGSTOP"} {
		if IsStopSignal(name) {
			t.Errorf("%q is valid", name)
		}
	}
}

func TestParseSignalMatchesKernelNumbers(t *testing.T) {
	for want := syscall.Signal(1); want <= unix.SIGSYS; want++ {
		if got := ParseSignal(unix.SignalName(want)); got != want {
			t.Errorf("%s is signal %d, want %d", unix.SignalName(want), got, want)
		}
	}
}
