//go:build !race

// Race builds skip this file. They still run the listed tests, without the system call filter.

package exec

import (
	"os"
	osexec "os/exec"
	"regexp"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/test/harness/rig/oldkernel"
)

// oldKernelTestNames lists the tests that must pass on every supported kernel. They check that a
// task starts in its cgroup and is stopped or killed completely, even after an agent restart or the
// death of its shim.
var oldKernelTestNames = []string{"TestTaskExitStateAndOutputAreRecorded", "TestStopKillsWholeProcessTree", "TestLeftoverProcessesAreKilledAfterMainExits", "TestTaskIsKilledAfterGracePeriod",
	"TestKillSkipsGracePeriod", "TestTaskSurvivesExecDriverRestart", "TestShimCompletesStopWithoutAgent", "TestShimDeathKillsTask",
	"TestStopWorksOnSuspendedShim", "TestReapCollectsChildExitStatus", "TestExecHasTaskEnvStdioAndExitCode", "TestDaemonizedChildrenIgnoringSignalsAreKilled",
	"TestOOMExitReasonStatesMemoryLimit", "TestTaskStartsInsideCgroup", "TestAgentSeesHostPIDsOfNamespacedTask"}

// TestTaskLifecycleWorksOnOldKernels reruns the tests in oldKernelTestNames under filters that
// block newer system calls.
func TestTaskLifecycleWorksOnOldKernels(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for _, era := range oldkernel.Profiles {
		t.Run(era.Name, func(t *testing.T) {
			rerunTests(t, era, append(oldKernelTestNames, "TestOldKernelFilterBlocksPidfdOpen"))
		})
	}
}

// TestSandboxWorksWithoutLandlock reruns the tests of the sandbox with PID namespaces in place of Landlock.
func TestSandboxWorksWithoutLandlock(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	rerunTests(t, oldkernel.NoLandlock, []string{"TestSandboxIsolatesAttemptsFromEachOther", "TestHostMountsReachRunningTasks"})
}

// rerunTests runs the named tests in a new process, under the filter of a profile.
func rerunTests(t *testing.T, profile oldkernel.Profile, names []string) {
	t.Helper()
	out, err := osexec.Command(os.Args[0], oldkernel.Subcommand, profile.Name, os.Args[0], "-test.v", "-test.timeout=5m",
		"-test.run=^("+strings.Join(names, "|")+")$").CombinedOutput()
	if err != nil {
		t.Errorf("rerunning the tests under the old-kernel filter failed: %v\n%s", err, out)
	}
	for _, name := range names {
		if !regexp.MustCompile(`(?m)^--- (PASS|SKIP): ` + name + ` `).Match(out) {
			t.Errorf("the rerun printed no PASS or SKIP for %s, want the test to finish", name)
		}
	}
}

// TestOldKernelFilterBlocksPidfdOpen verifies that the filter of TestTaskLifecycleWorksOnOldKernels
// is in effect. The test is skipped when it runs without that filter.
func TestOldKernelFilterBlocksPidfdOpen(t *testing.T) {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err == nil {
		unix.Close(fd)
		t.Skip("this kernel has pidfds")
	}
	if err != unix.ENOSYS && err != unix.EPERM {
		t.Errorf("pidfd_open under the old-kernel filter returned %v, want ENOSYS or EPERM", err)
	}
}

// TestTaskStartsInsideCgroup checks that a task is in its cgroup from its first instruction.
func TestTaskStartsInsideCgroup(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	waitForTaskExit(t, mustStartTask(t, d, dir, shellSpec(dir, "cat /proc/self/cgroup")))
	out := readTaskLog(t, dir)
	g := cgroup.Create(d.hierarchies, "llmos/"+testNodeID+"/probe")
	defer g.Remove()
	for c, present := range map[string]bool{"0::": g.Dir != "", ":pids:": g.V1["pids"] != "", ":memory:": g.V1["memory"] != ""} {
		if present && !strings.Contains(out, c+"/llmos/"+testNodeID+"/") {
			t.Errorf("the task started outside its cgroup in hierarchy %q; its cgroups are\n%s", c, out)
		}
	}
}
