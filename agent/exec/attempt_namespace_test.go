package exec

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// newNamespaceHost returns a host whose tasks get PID namespaces, whatever the kernel's Landlock can do.
func newNamespaceHost(t *testing.T) sandboxHost {
	t.Helper()
	h := newSandboxHost(t)
	if h.driver.usesPIDNamespaces = h.driver.probePIDNamespaces(); !h.driver.usesPIDNamespaces {
		t.Skip("the test needs PID namespaces")
	}
	return h
}

// startAndWaitForReady starts a task and waits until it prints "ready".
func (h sandboxHost) startAndWaitForReady(dir string, spec Spec) (*Handle, TaskIdentity) {
	h.t.Helper()
	task := mustStartTask(h.t, h.driver, dir, spec)
	id := waitForTaskStart(h.t, task)
	h.t.Cleanup(func() { procfs.KillIf(id.PID, func() bool { return isProcessAlive(&id) }) })
	waitForLog(h.t, dir, "ready\n")
	return task, id
}

func shimPID(t *testing.T, dir string) int {
	t.Helper()
	var c shimClaim
	if found, err := readJSON(dir, claimFile, &c); !found || err != nil {
		t.Fatalf("cannot read the claim of %s: %v", dir, err)
	}
	return c.PID
}

const pauseProgram = `import os, signal; print(os.getpid(), "ready"); signal.pause()`

// orphanProgram leaves an orphan that prints a line when it is stopped.
const orphanProgram = `import os, signal, sys
if child := os.fork():
    os.waitpid(child, 0)
elif os.fork():
    os._exit(0)
else:
    os.setsid()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("saved")))
    print("ready")
signal.pause()`

func TestAgentSeesHostPIDsOfNamespacedTask(t *testing.T) {
	for _, hasPeers := range []bool{false, true} {
		h := newNamespaceHost(t)
		dir, spec := h.pythonTaskSpec("train-1", "r0", hasPeers, pauseProgram)
		task, id := h.startAndWaitForReady(dir, spec)
		inner, _, _ := strings.Cut(readTaskLog(t, dir), " ")
		status, _ := os.ReadFile(procfs.Dir(id.PID) + "/status")
		if !strings.Contains(string(status), fmt.Sprintf("\t%d\t%s\n", id.PID, inner)) || !isProcessAlive(&id) {
			t.Errorf("the identity %+v does not describe process %s of the namespace:\n%s", id, inner, status)
		}
		if got, _ := LoadProcessOwners([]string{dir}).TaskDir(id.PID); got != dir {
			t.Errorf("TaskDir(%d) = %q, want %q", id.PID, got, dir)
		}
		task.Kill()
		waitForTaskExit(t, task)
	}
}

func TestStopReachesOnlyOwnOrphansInSharedNamespace(t *testing.T) {
	h := newNamespaceHost(t)
	dir, spec := h.pythonTaskSpec("train-1", "r0", true, orphanProgram)
	first, _ := h.startAndWaitForReady(dir, spec)
	otherDir, spec := h.pythonTaskSpec("train-1", "r1", true, orphanProgram)
	second, _ := h.startAndWaitForReady(otherDir, spec)

	first.Stop()
	if e := waitForTaskExit(t, first); e.State != Stopped || !strings.Contains(readTaskLog(t, dir), "saved") {
		t.Errorf("the stopped rank ended with %+v and printed %q, want its orphan to save", e, readTaskLog(t, dir))
	}
	if got := h.execInTask(otherDir, "sh", "-c", "cat /proc/[0-9]*/comm | grep -c python"); got != "2\n" {
		t.Errorf("the other rank sees %q Python processes, want its own 2", got)
	}
	second.Kill()
	waitForTaskExit(t, second)
}

func TestAttemptNamespaceOutlivesDeadShimAndEndsWithLastRank(t *testing.T) {
	h := newNamespaceHost(t)
	dir, spec := h.pythonTaskSpec("train-1", "r0", true, pauseProgram)
	_, firstID := h.startAndWaitForReady(dir, spec)
	otherDir, spec := h.pythonTaskSpec("train-1", "r1", true, pauseProgram)
	second, secondID := h.startAndWaitForReady(otherDir, spec)
	record, _ := os.ReadFile(filepath.Join(spec.AttemptDir, namespaceLockFile))
	initPID, _ := strconv.Atoi(strings.Fields(string(record))[0])

	if err := unix.Kill(shimPID(t, dir), unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	waitForProcessExit(t, firstID.PID)
	if got := h.execInTask(otherDir, "echo", "alive"); got != "alive\n" || !isProcessAlive(&secondID) {
		t.Errorf("exec printed %q after another rank's shim died, want \"alive\n\" from a running task", got)
	}
	second.Kill()
	waitForTaskExit(t, second)
	waitForProcessExit(t, initPID)

	lateDir, spec := h.pythonTaskSpec("train-1", "r2", true, `print("done")`)
	if e := waitForTaskExit(t, mustStartTask(t, h.driver, lateDir, spec)); e.State != Succeeded {
		t.Errorf("a rank that started after the namespace ended exited with %+v, want success", e)
	}
}

func TestNamespacedShimIsReusedOnlyForSandboxedTasks(t *testing.T) {
	h := newNamespaceHost(t)
	run := func(job, user string) (namespace string) {
		dir, spec := h.pythonTaskSpec(job, "r0", false, `import os; print(os.readlink("/proc/self/ns/pid"), end="")`)
		spec.User = user
		task := mustStartTask(t, h.driver, dir, spec)
		if e := waitForTaskExit(t, task); e.State != Succeeded {
			t.Fatalf("job %s ended with %+v, want success; output: %s", job, e, readTaskLog(t, dir))
		}
		// The handle reports the exit before it returns the shim to the pool.
		<-task.done
		h.driver.ownerPool.wg.Wait() // the shim is idle again
		return readTaskLog(t, dir)
	}
	host := pidNamespace("self")
	first, asRoot, second := run("a-1", "nobody"), run("b-2", ""), run("c-3", "nobody")
	if first == host || second != first || asRoot != host {
		t.Errorf("the tasks of nobody, root and nobody ran in the namespaces %s, %s and %s; want only root's in the host's, %s",
			first, asRoot, second, host)
	}
}

func TestNamespacedTaskSeesNoOtherProcFileSystem(t *testing.T) {
	h := newNamespaceHost(t)
	other := h.mkdir(filepath.Dir(h.data), "proc")
	if err := unix.Mount("proc", other, "proc", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(other, unix.MNT_DETACH) })
	dir, spec := h.pythonTaskSpec("train-1", "r0", false, `import os, sys; print(len(os.listdir(sys.argv[1])), end="")`, other)
	if waitForTaskExit(t, mustStartTask(t, h.driver, dir, spec)); readTaskLog(t, dir) != "0" {
		t.Errorf("the task lists %s entries in the host's second proc file system, want 0", readTaskLog(t, dir))
	}
}
