package stop

import (
	"testing"

	"golang.org/x/sys/unix"
)

// TestContainerProcessesAreParsedFromProcStatus parses the /proc/PID/status files that a shell prints inside a
// container.
func TestContainerProcessesAreParsedFromProcStatus(t *testing.T) {
	const catches, nothing = "SigCgt:\t0000000000004000\n", "SigCgt:\t0000000000000000\n"
	status := func(name, pid, parent, state, signals string) string {
		return "Name:\t" + name + "\nState:\t" + state + "\nPid:\t" + pid + "\nPPid:\t" + parent + "\nThreads:\t1\n" + signals
	}
	statuses := status("sh", "1", "0", "S (sleeping)", nothing) + status("python3", "7", "1", "S (sleeping)", catches) +
		status("gone", "8", "1", "Z (zombie)", nothing) + status("cat", "20", "0", "R (running)", nothing)
	roots := ParseContainerProcesses(statuses, unix.SIGTERM)
	if len(roots) != 1 || roots[0].PID != 1 || len(roots[0].children) != 2 {
		t.Fatalf("ParseContainerProcesses() = %+v, want PID 1 with 2 children", roots)
	}
	for _, p := range roots[0].children {
		if want := p.PID == 7; p.isAlive() != want || p.isSignalTarget() != want || p.NamespacePID != p.PID || !p.ContainerOnly {
			t.Errorf("process %d has isAlive() = %v and isSignalTarget() = %v, want both true only for PID 7: %+v",
				p.PID, p.isAlive(), p.isSignalTarget(), p)
		}
	}
	for _, empty := range []string{"", "cat: not found", status("sh", "5", "1", "S (sleeping)", nothing)} {
		if first := ParseContainerProcesses(empty, unix.SIGTERM); len(first) != 1 || first[0].PID != 1 || !first[0].isSignalTarget() {
			t.Errorf("ParseContainerProcesses(%q) = %+v, want only PID 1 as the signal target", empty, first)
		}
	}
}
