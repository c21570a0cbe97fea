package cgroup

import (
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/test/harness/rig/oldkernel"
)

// createCgroup creates a cgroup in the unified (v2) hierarchy.
func createCgroup(t *testing.T) (cgroupDir string) {
	t.Helper()
	for _, mount := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		if _, err := os.Stat(filepath.Join(mount, "cgroup.procs")); err != nil {
			continue
		}
		if dir, err := os.MkdirTemp(mount, "llmos-test-spawn-"); err == nil {
			t.Cleanup(func() { _ = unix.Rmdir(dir) })
			return dir
		}
	}
	t.Skip("no group of the unified hierarchy can be made here")
	return ""
}

// TestEverySpawnMethodPlacesProcessInCgroup checks that a new process ends up in its cgroup with
// clone3, with the ptrace fallback, and when neither is allowed.
func TestEverySpawnMethodPlacesProcessInCgroup(t *testing.T) {
	for _, way := range []struct {
		name  string
		start func(group, path string, argv []string, attr *syscall.ProcAttr) (int, error)
		lacks uint32 // the system call to block, or 0 for none
	}{{"as the kernel can", ForkExecInGroup, 0}, {"traced", forkExecWithPtrace, 0}, {"moved", forkExecWithPtrace, unix.SYS_PTRACE}} {
		t.Run(way.name, func(t *testing.T) {
			group := createCgroup(t)
			runtime.LockOSThread() // Never unlocked, so the thread and its seccomp filter end with the test.
			if way.lacks != 0 {
				if err := oldkernel.DenySyscall(way.lacks); err != nil {
					t.Fatal(err)
				}
			}
			pid, err := way.start(group, "/bin/sleep", []string{"sleep", "1000"}, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{}})
			if err != nil {
				t.Fatal(err)
			}
			in, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cgroup")
			if err != nil || !strings.Contains(string(in), "0::/"+filepath.Base(group)+"\n") {
				t.Errorf("the process is in the cgroups %s (error %v), want %s", in, err, group)
			}
			var status unix.WaitStatus
			_ = unix.Kill(pid, unix.SIGTERM)
			if _, err := unix.Wait4(pid, &status, 0, nil); err != nil || status.Signal() != unix.SIGTERM {
				t.Errorf("the process ended with status %v (error %v), want it detached and killed by SIGTERM", status, err)
			}
		})
	}
}

func TestSpawningMissingProgramViaPtraceReturnsENOENT(t *testing.T) {
	group := createCgroup(t)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if _, err := forkExecWithPtrace(group, "/no/such", []string{"such"}, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{}}); err != unix.ENOENT {
		t.Errorf("forkExecWithPtrace() for a missing program returned %v, want ENOENT", err)
	}
}
