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

// lone is a test harness for a single real shim that runs a test's tasks one after another.
type lone struct {
	*shimConn
	t     *testing.T
	lines *bufio.Scanner
}

func newLone(t *testing.T, d *Driver) *lone {
	t.Helper()
	w, err := d.spawnShim("", startChildShim)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.conn.Close() })
	return &lone{w, t, bufio.NewScanner(w.conn)}
}

// give makes the shim run a task, as Driver.StartTask does.
func (l *lone) give(dir string, spec Spec) {
	l.t.Helper()
	spec.Cgroup, spec.Account = l.cgroup, processsetup.ResolveAccount(spec.User, spec.NodeName)
	if err := writeJSON(dir, specFile, spec, syncNone); err != nil {
		l.t.Fatal(err)
	}
	l.say(dir)
}

func (l *lone) say(line string) {
	l.t.Helper()
	if _, err := l.conn.Write([]byte(line + "\n")); err != nil {
		l.t.Fatal(err)
	}
}

// hear reads status messages from the shim until one satisfies ok.
func (l *lone) hear(ok func(Status) bool) (s Status) {
	l.t.Helper()
	for l.lines.Scan() {
		if err := json.Unmarshal(l.lines.Bytes(), &s); err != nil {
			l.t.Fatalf("%v: %s", err, l.lines.Text())
		}
		if ok(s) {
			return s
		}
	}
	l.t.Fatalf("the shim has gone after %+v", s)
	return s
}

// end waits for the shim's current task to exit.
func (l *lone) end() Exit { return *l.hear(func(s Status) bool { return s.Exit != nil }).Exit }

// free waits until the shim reports that it is idle.
func (l *lone) free() {
	l.t.Helper()
	for l.lines.Scan() {
		if l.lines.Text() == idleMessage {
			l.cgroup = cgroup.NextGroupName(l.cgroup)
			return
		}
	}
	l.t.Fatal("the shim takes no other task")
}

// shimThat reads the claim file in dir, which identifies the shim that runs the task.
func shimThat(t *testing.T, dir string) shimClaim {
	t.Helper()
	var c shimClaim
	if found, err := readJSON(dir, claimFile, &c); err != nil || !found {
		t.Fatalf("no claim: %v", err)
	}
	return c
}

// openFiles lists a process's open files, omitting the inode numbers of sockets and pipes.
func openFiles(t *testing.T, pid int) (files []string) {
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

// surroundings is a script that prints the process state that a task could inherit from its shim.
const surroundings = `ls /proc/self/fd | wc -l; grep -E 'Uid|Groups|Seccomp:|NoNewPrivs|Cap|Sig[^Q]|Cpus_allowed_list' /proc/self/status; ` +
	`cat /proc/self/oom_score_adj; ulimit -a; umask; readlink /proc/self/ns/mnt; env | grep -vE "LLMOS_TASK_DIR|PWD"; ls -d /sys /proc/1`

// TestReusedShimLeaksNoStateBetweenTasks checks that a shim's later tasks start with the same
// process state as its first task, and that the shim keeps no files of earlier tasks open.
func TestReusedShimLeaksNoStateBetweenTasks(t *testing.T) {
	d := testDriver(t)
	l := newLone(t, d)
	list := func() string {
		t.Helper()
		dir := taskDir(t, d)
		l.give(dir, shell(dir, surroundings))
		if e := l.end(); e.State != Succeeded {
			t.Fatalf("got %+v: %s", e, output(t, dir))
		}
		l.free()
		return output(t, dir)
	}
	want, group := list(), l.cgroup

	dir := taskDir(t, d)
	spec := shell(dir, "umask 0777; ulimit -n 20; sleep 1000 & sleep 1000 & exit 3")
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
	l.give(dir, spec)
	if e := l.end(); e.Code != 3 || !e.LeftoverTree {
		t.Fatalf("got %+v: %s", e, output(t, dir))
	}
	shim := shimThat(t, dir)
	l.free()
	held := openFiles(t, shim.PID)
	if got := list(); got != want {
		t.Errorf("the third task of a shim finds\n%s\nand the first found\n%s", got, want)
	}
	if now := openFiles(t, shim.PID); len(now) != len(held) {
		t.Errorf("the shim has open\n%q\nand had before its last task\n%q", now, held)
	}
	if l.cgroup == group && group != "" {
		t.Errorf("two tasks have the group %s", group)
	}
}

// TestTaskDoesNotInheritShimTimerSlackOrGOMAXPROCS checks that the settings that reduce the shim's
// own CPU use do not apply to its task.
func TestTaskDoesNotInheritShimTimerSlackOrGOMAXPROCS(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	if e := awaitExit(t, start(t, d, dir, shell(dir, `cat /proc/self/timerslack_ns; echo "procs=$GOMAXPROCS"`))); e.State != Succeeded {
		t.Fatalf("got %+v: %s", e, output(t, dir))
	}
	if got := output(t, dir); got != "50000\nprocs=\n" {
		t.Errorf("the task finds %q", got)
	}
}

func TestLateKillDoesNotAffectShimsNextTask(t *testing.T) {
	d := testDriver(t)
	l := newLone(t, d)
	dir := taskDir(t, d)
	l.give(dir, shell(dir, "true"))
	l.end()
	l.say(`{"op":"kill"}`)
	l.free()
	l.say(`{"op":"end","reason":"too late"}`)
	dir = taskDir(t, d)
	l.give(dir, shell(dir, "exit 7"))
	if e := l.end(); e.State != Failed || e.Code != 7 {
		t.Errorf("got %+v, want code 7", e)
	}
}

// TestIdleShimExitsWhenAgentDisconnects covers an idle shim without an agent, which could never
// receive another task.
func TestIdleShimExitsWhenAgentDisconnects(t *testing.T) {
	d := testDriver(t)
	l := newLone(t, d)
	dir := taskDir(t, d)
	l.give(dir, shell(dir, "true"))
	l.end()
	l.free()
	l.conn.Close()
	waitGone(t, shimThat(t, dir).PID)
}

// TestRestartedAgentAdoptsReusedShim checks that a reused shim's processes are attributed only
// to its second task, which survives an agent restart and dies with the shim. The first task's exit
// record must remain readable.
func TestRestartedAgentAdoptsReusedShim(t *testing.T) {
	d := testDriver(t)
	l := newLone(t, d)
	old, before := taskDir(t, d), l.cgroup
	l.give(old, shell(old, "true"))
	l.end()
	l.free()
	dir := taskDir(t, d)
	l.give(dir, shell(dir, "exec sleep 1000"))
	id := l.hear(func(s Status) bool { return s.Identity != nil }).Identity
	if present, first := cgroup.HasLiveShim(l.cgroup), cgroup.HasLiveShim(before); !present || first {
		t.Errorf("by its command line it has the group %s: %t, and %s: %t", l.cgroup, present, before, first)
	}
	if of, ok := LoadProcessOwners([]string{old}).TaskDir(id.PID); ok {
		t.Errorf("it is taken for one of %s", of)
	}
	if of, _ := LoadProcessOwners([]string{dir, old}).TaskDir(id.PID); of != dir {
		t.Errorf("it is taken for one of %q, not of %s", of, dir)
	}
	l.conn.Close() // Simulate the agent's death.
	next := testDriver(t)
	next.RemoveStaleResources()
	if a, err := next.AdoptTask(t.Context(), old); err != nil || awaitExit(t, a).State != Succeeded {
		t.Errorf("the first task's end is not found: %v", err)
	}
	h, err := next.AdoptTask(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Detach)
	if found := awaitStart(t, h); found != *id || !procfs.IsAlive(id.PID, id.StartTicks) {
		t.Errorf("the next agent finds %+v, not %+v", found, id)
	}
	if err := unix.Kill(shimThat(t, dir).PID, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	waitGone(t, id.PID)
}
