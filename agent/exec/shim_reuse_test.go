package exec

import (
	"bufio"
	"encoding/json"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/processsetup"
	"llmos/agent/exec/procfs"
)

// shimHarness is a test harness for a single real shim that runs a test's tasks one after another.
type shimHarness struct {
	*shimConn
	t     *testing.T
	lines *bufio.Scanner
}

func newShimHarness(t *testing.T, d *Driver) *shimHarness {
	t.Helper()
	w, err := d.spawnShim("", startChildShim)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.conn.Close() })
	return &shimHarness{w, t, bufio.NewScanner(w.conn)}
}

// runTask makes the shim run a task, as Driver.StartTask does.
func (l *shimHarness) runTask(dir string, spec Spec) {
	l.t.Helper()
	spec.Cgroup, spec.Account = l.cgroup, processsetup.ResolveAccount(spec.User, spec.NodeName)
	if err := writeJSON(dir, specFile, spec, syncNone); err != nil {
		l.t.Fatal(err)
	}
	l.sendLine(dir)
}

func (l *shimHarness) sendLine(line string) {
	l.t.Helper()
	if _, err := l.conn.Write([]byte(line + "\n")); err != nil {
		l.t.Fatal(err)
	}
}

// waitForStatus reads status messages from the shim until one satisfies ok.
func (l *shimHarness) waitForStatus(ok func(Status) bool) (s Status) {
	l.t.Helper()
	for l.lines.Scan() {
		if err := json.Unmarshal(l.lines.Bytes(), &s); err != nil {
			l.t.Fatalf("parsing the shim's status line failed: %v: %s", err, l.lines.Text())
		}
		if ok(s) {
			return s
		}
	}
	l.t.Fatalf("the shim closed its connection before the expected status; last status: %+v", s)
	return s
}

// waitForTaskExit waits for the shim's current task to exit.
func (l *shimHarness) waitForTaskExit() Exit {
	return *l.waitForStatus(func(s Status) bool { return s.Exit != nil }).Exit
}

// waitUntilIdle waits until the shim reports that it is idle.
func (l *shimHarness) waitUntilIdle() {
	l.t.Helper()
	for l.lines.Scan() {
		if l.lines.Text() == idleMessage {
			l.cgroup = cgroup.NextGroupName(l.cgroup)
			return
		}
	}
	l.t.Fatal("the shim closed its connection, want it to report that it is idle")
}

// mustReadShimClaim reads the claim file in dir, which identifies the shim that runs the task.
func mustReadShimClaim(t *testing.T, dir string) shimClaim {
	t.Helper()
	var c shimClaim
	if found, err := readJSON(dir, claimFile, &c); err != nil || !found {
		t.Fatalf("reading the claim file in %s returned found = %v, %v; want a claim", dir, found, err)
	}
	return c
}

// listOpenFiles lists a process's open files, omitting the inode numbers of sockets and pipes.
func listOpenFiles(t *testing.T, pid int) (files []string) {
	t.Helper()
	dir := "/proc/" + strconv.Itoa(pid) + "/fd"
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if to, err := os.Readlink(filepath.Join(dir, e.Name())); err == nil {
			name, _, _ := strings.Cut(to, ":[")
			files = append(files, name)
		}
	}
	return files
}

// printInheritedStateScript is a script that prints the process state that a task could inherit
// from its shim.
const printInheritedStateScript = `ls /proc/self/fd | wc -l; grep -E 'Uid|Groups|Seccomp:|NoNewPrivs|Cap|Sig[^Q]|Cpus_allowed_list' /proc/self/status; ` +
	`cat /proc/self/oom_score_adj; ulimit -a; umask; readlink /proc/self/ns/mnt; env | grep -vE "LLMOS_TASK_DIR|PWD"; ls -d /sys /proc/1`

// TestReusedShimLeaksNoStateBetweenTasks checks that a shim's later tasks start with the same
// process state as its first task, and that the shim keeps no files of earlier tasks open.
func TestReusedShimLeaksNoStateBetweenTasks(t *testing.T) {
	d := newTestDriver(t)
	l := newShimHarness(t, d)
	list := func() string {
		t.Helper()
		dir := newTaskDir(t, d)
		l.runTask(dir, shellSpec(dir, printInheritedStateScript))
		if e := l.waitForTaskExit(); e.State != Succeeded {
			t.Fatalf("the task ended with %+v, want success; output: %s", e, readTaskLog(t, dir))
		}
		l.waitUntilIdle()
		return readTaskLog(t, dir)
	}
	want, group := list(), l.cgroup

	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "umask 0777; ulimit -n 20; sleep 1000 & sleep 1000 & exit 3")
	spec.Env, spec.MemoryBytes, spec.PIDLimit, spec.CPUMilli = append(spec.Env, "LEFT=behind"), 64<<20, 20, 10
	if os.Geteuid() == 0 { // As root, also run the task as another user in a sandbox with a seccomp filter.
		home, err := os.MkdirTemp("/var/lib", "llmos-again-") // No parent directory may be world-writable.
		if err == nil {
			err = os.Chmod(home, 0o755)
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(home) })
		spec.User, spec.HiddenDir, spec.Confined, spec.Workdir = "nobody", home, true, "/"
	}
	l.runTask(dir, spec)
	if e := l.waitForTaskExit(); e.Code != 3 || !e.LeftoverTree {
		t.Fatalf("the task ended with %+v, want code 3 and LeftoverTree set; output: %s", e, readTaskLog(t, dir))
	}
	shim := mustReadShimClaim(t, dir)
	l.waitUntilIdle()
	held := listOpenFiles(t, shim.PID)
	if got := list(); got != want {
		t.Errorf("the shim's third task inherited\n%s\nwant the same as its first task:\n%s", got, want)
	}
	if now := listOpenFiles(t, shim.PID); len(now) != len(held) {
		t.Errorf("the shim has the open files\n%q\nwant as many as before its last task:\n%q", now, held)
	}
	if l.cgroup == group && group != "" {
		t.Errorf("two tasks of one shim used the cgroup %s, want a new cgroup for each", group)
	}
}

// TestTaskDoesNotInheritShimTimerSlackOrGOMAXPROCS checks that the settings that reduce the shim's
// own CPU use do not apply to its task.
func TestTaskDoesNotInheritShimTimerSlackOrGOMAXPROCS(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, shellSpec(dir, `cat /proc/self/timerslack_ns; echo "procs=$GOMAXPROCS"`))); e.State != Succeeded {
		t.Fatalf("the task ended with %+v, want success; output: %s", e, readTaskLog(t, dir))
	}
	if got := readTaskLog(t, dir); got != "50000\nprocs=\n" {
		t.Errorf("the task printed %q, want a timer slack of 50000 and no GOMAXPROCS", got)
	}
}

func TestLateKillDoesNotAffectShimsNextTask(t *testing.T) {
	d := newTestDriver(t)
	l := newShimHarness(t, d)
	dir := newTaskDir(t, d)
	l.runTask(dir, shellSpec(dir, "true"))
	l.waitForTaskExit()
	l.sendLine(`{"op":"kill"}`)
	l.waitUntilIdle()
	l.sendLine(`{"op":"end","reason":"too late"}`)
	dir = newTaskDir(t, d)
	l.runTask(dir, shellSpec(dir, "exit 7"))
	if e := l.waitForTaskExit(); e.State != Failed || e.Code != 7 {
		t.Errorf("the shim's next task ended with %+v, want its own exit code 7", e)
	}
}

// TestIdleShimExitsWhenAgentDisconnects covers an idle shim without an agent, which could never
// receive another task.
func TestIdleShimExitsWhenAgentDisconnects(t *testing.T) {
	d := newTestDriver(t)
	l := newShimHarness(t, d)
	dir := newTaskDir(t, d)
	l.runTask(dir, shellSpec(dir, "true"))
	l.waitForTaskExit()
	l.waitUntilIdle()
	l.conn.Close()
	waitForProcessExit(t, mustReadShimClaim(t, dir).PID)
}

// TestRestartedAgentAdoptsReusedShim checks that a reused shim's processes are attributed only
// to its second task, which survives an agent restart and dies with the shim. The first task's exit
// record must remain readable.
func TestRestartedAgentAdoptsReusedShim(t *testing.T) {
	d := newTestDriver(t)
	l := newShimHarness(t, d)
	old, before := newTaskDir(t, d), l.cgroup
	l.runTask(old, shellSpec(old, "true"))
	l.waitForTaskExit()
	l.waitUntilIdle()
	dir := newTaskDir(t, d)
	l.runTask(dir, shellSpec(dir, "exec sleep 1000"))
	id := l.waitForStatus(func(s Status) bool { return s.Identity != nil }).Identity
	if present, first := cgroup.HasLiveShim(l.cgroup), cgroup.HasLiveShim(before); !present || first {
		t.Errorf("HasLiveShim(%s) = %t and HasLiveShim(%s) = %t, want true and false", l.cgroup, present, before, first)
	}
	if of, ok := LoadProcessOwners([]string{old}).TaskDir(id.PID); ok {
		t.Errorf("TaskDir() attributed the shim's new task to the old task %s, want no match", of)
	}
	if of, _ := LoadProcessOwners([]string{dir, old}).TaskDir(id.PID); of != dir {
		t.Errorf("TaskDir() = %q, want the new task %q", of, dir)
	}
	l.conn.Close() // Simulate the agent's death.
	next := newTestDriver(t)
	next.RemoveStaleResources()
	if a, err := next.AdoptTask(t.Context(), old); err != nil || waitForTaskExit(t, a).State != Succeeded {
		t.Errorf("AdoptTask() for the shim's first task returned the error %v, want its successful exit", err)
	}
	h, err := next.AdoptTask(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Detach)
	if found := waitForTaskStart(t, h); found != *id || !procfs.IsAlive(id.PID, id.StartTicks) {
		t.Errorf("the restarted agent found the identity %+v, want the running process %+v", found, id)
	}
	if err := unix.Kill(mustReadShimClaim(t, dir).PID, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	waitForProcessExit(t, id.PID)
}
