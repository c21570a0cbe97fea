package exec

import (
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"

	"llmos/agent/exec/cgroup"
)

// lowerOpenFileLimit gives this process and its children the soft limit of a login shell until the
// test ends. It returns the line that `ulimit -Sn` must print in a task, which is at most highest.
func lowerOpenFileLimit(t *testing.T, highest uint64) string {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil || limit.Max <= 1024 {
		t.Skipf("the hard limit on open files is %d (error %v)", limit.Max, err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 1024, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit) })
	return fmt.Sprintln(min(limit.Max, highest))
}

func checkOpenFileLimit(t *testing.T, dir string, h *Handle, want string) {
	t.Helper()
	waitForTaskStart(t, h)
	waitForLog(t, dir, "\n")
	out, err := io.ReadAll(startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "ulimit -Sn"}}).Stdout)
	if log := readTaskLog(t, dir); log != want || string(out) != want || err != nil {
		t.Errorf("the soft limit on open files is %q in the task and %q in exec (error %v), want %q", log, out, err, want)
	}
	h.Kill()
	waitForTaskExit(t, h)
}

func TestTaskAndExecGetRaisedOpenFileLimit(t *testing.T) {
	want := lowerOpenFileLimit(t, 524288)
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	checkOpenFileLimit(t, dir, mustStartTask(t, d, dir, shellSpec(dir, "ulimit -Sn; sleep 600")), want)
}

func TestContainerAndExecGetRaisedOpenFileLimit(t *testing.T) {
	forEachRuntime(t, func(t *testing.T, e *testRuntime) {
		highest := uint64(524288)
		if strings.Contains(t.Name(), "podman") {
			kernelMax, _ := cgroup.ReadIntFile("/proc/sys/fs/nr_open")
			highest = uint64(kernelMax)
		}
		want := lowerOpenFileLimit(t, highest)
		d := newContainerDriver(t, e)
		dir := newTaskDir(t, d)
		checkOpenFileLimit(t, dir, startContainerTask(t, d, e, dir, "ulimit -Sn; sleep 600", nil), want)
	})
}
