package sandbox

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLandlockHidesOtherProcessesOnOldKernels covers the Landlock domain that is used on kernels
// before 6.12, which have no Landlock scopes.
func TestLandlockHidesOtherProcessesOnOldKernels(t *testing.T) {
	if !LandlockSupported() {
		t.Skip("the test needs Landlock")
	}
	outside := exec.Command("sleep", "600")
	if err := outside.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = outside.Process.Kill(); _ = outside.Wait() }()
	from, to := filepath.Join(t.TempDir(), "file"), filepath.Join(t.TempDir(), "file")
	onTemporaryThread(func() {
		_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		if err := enterDomain(false); err != nil {
			t.Error(err)
			return
		}
		if _, err := os.Readlink("/proc/" + strconv.Itoa(outside.Process.Pid) + "/root"); err == nil {
			t.Error("Readlink(/proc/PID/root) succeeded for a process outside the Landlock domain, want an error")
		}
		if err := os.WriteFile(from, nil, 0o600); err != nil {
			t.Error(err)
		}
		if err := os.Rename(from, to); err != nil {
			t.Error(err)
		}
	})
}
