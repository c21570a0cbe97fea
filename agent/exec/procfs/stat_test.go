package procfs

import (
	"os"
	osexec "os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestSignalRequiresMatchingProcessStartTime checks that a PID is signaled only if it still belongs
// to the process that was recorded.
func TestSignalRequiresMatchingProcessStartTime(t *testing.T) {
	cmd := osexec.Command("cat")
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	pid := cmd.Process.Pid
	stat, err := ReadStat(pid)
	if err != nil || !slices.Contains(ListPIDs(), pid) {
		t.Fatalf("ReadStat(%d) returned %v, want a process that ListPIDs() also lists", pid, err)
	}
	if err := SignalIfSameProcess(pid, stat.StartTicks+1, unix.SIGKILL); err != nil {
		t.Errorf("SignalIfSameProcess() with another start time returned %v, want nil", err)
	}
	if now, err := ReadStat(pid); err != nil || now.StartTicks != stat.StartTicks || now.HasExited() {
		t.Fatalf("ReadStat() = %+v, %v after a signal for another start time; want the process still running", now, err)
	}
	if err := SignalIfSameProcess(pid, stat.StartTicks, unix.SIGTERM); err != nil {
		t.Error(err)
	}
	WaitForExit(pid)
	_ = cmd.Wait()
	if cmd.ProcessState.Sys().(interface{ Signal() unix.Signal }).Signal() != unix.SIGTERM {
		t.Errorf("the process ended with %v, want SIGTERM", cmd.ProcessState)
	}
	if _, err := ReadStat(pid); err == nil {
		t.Error("ReadStat() succeeded for a reaped process, want an error")
	}
}

// rerunInPIDNamespace reruns the calling test as PID 1 of a new PID namespace with its own /proc.
func rerunInPIDNamespace(t *testing.T) {
	t.Helper()
	cmd := osexec.Command("unshare", "--pid", "--fork", "--mount-proc", os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), pidNamespaceEnvVar+"=1")
	out, err := cmd.CombinedOutput()
	if said := string(out); !strings.Contains(said, "=== RUN") || strings.Contains(said, "--- SKIP") {
		t.Skipf("%v: %s", err, out)
	}
	if err != nil {
		t.Fatalf("rerunning the test in a new PID namespace failed: %v: %s", err, out)
	}
}

const pidNamespaceEnvVar = "LLMOS_TEST_APART"

// TestSignalWithoutPidfdSkipsProcessThatReusedPID checks that, without pidfds, a process that reuses a PID
// between the check and the signal is not signaled. A reuse within the same clock tick cannot be
// detected, so the test runs in its own PID namespace, away from other tests' processes.
func TestSignalWithoutPidfdSkipsProcessThatReusedPID(t *testing.T) {
	if os.Getenv(pidNamespaceEnvVar) == "" {
		rerunInPIDNamespace(t)
		return
	}
	const last, tries = "/proc/sys/kernel/ns_last_pid", 200
	for range tries {
		old := osexec.Command("sleep", "1000")
		if err := old.Start(); err != nil {
			t.Fatal(err)
		}
		pid := old.Process.Pid
		first, err := ReadStat(pid)
		if err != nil {
			t.Fatal(err)
		}
		next := osexec.Command("sleep", "1000")
		err = signalWithoutPidfd(pid, unix.SIGKILL, func() bool {
			_ = old.Process.Kill()
			_ = old.Wait()
			if err := os.WriteFile(last, []byte(strconv.Itoa(pid-1)), 0); err != nil {
				t.Skipf("numbers cannot be given again here: %v", err)
			}
			return next.Start() == nil
		})
		if err != nil {
			t.Fatal(err)
		}
		stat, err := ReadStat(next.Process.Pid)
		again := next.Process.Pid == pid && stat.StartTicks != first.StartTicks
		_ = next.Process.Signal(unix.SIGTERM) // An earlier SIGKILL would show in the exit status.
		_ = next.Wait()
		if ended := next.ProcessState.Sys().(interface{ Signal() unix.Signal }).Signal(); err != nil || again && ended != unix.SIGTERM {
			t.Fatalf("the process that reused PID %d ended with signal %v (error %v), want only the test's SIGTERM", pid, ended, err)
		}
		if again {
			return
		}
	}
	t.Skipf("somebody else got the number, or within the same tick, %d times", tries)
}
