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

// lone is a shim that runs the tasks of a test, one after the other.
type lone struct {
	*shimConn
	t     *testing.T
	lines *bufio.Scanner
}

func newLone(t *testing.T, d *Driver) *lone {
	t.Helper()
	w, err := d.spawnShim(startChildShim)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.conn.Close() })
	return &lone{w, t, bufio.NewScanner(w.conn)}
}

// give has the shim run a task, as Driver.StartTask does.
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

// hear reads what the shim says until it is what is waited for.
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

// end waits for the end of the task.
func (l *lone) end() Exit { return *l.hear(func(s Status) bool { return s.Exit != nil }).Exit }

// free waits until the shim takes another task.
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

// shimThat gives who has claimed the task of dir.
func shimThat(t *testing.T, dir string) shimClaim {
	t.Helper()
	var c shimClaim
	if found, err := readJSON(dir, claimFile, &c); err != nil || !found {
		t.Fatalf("no claim: %v", err)
	}
	return c
}

// openFiles lists what a process has open, without the numbers of its sockets and pipes.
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

// surroundings is a script that prints what a shim could have left to a task.
const surroundings = `ls /proc/self/fd | wc -l; grep -E 'Uid|Groups|Seccomp:|NoNewPrivs|Cap|Sig[^Q]|Cpus_allowed_list' /proc/self/status; ` +
	`cat /proc/self/oom_score_adj; ulimit -a; umask; readlink /proc/self/ns/mnt; env | grep -vE "LLMOS_TASK_DIR|PWD"; ls -d /sys /proc/1`

// TestAShimRunsAnother: whatever ran before it, a task finds what the first one of its shim has found, and in the shim nothing is left of
// earlier ones.
func TestAShimRunsAnother(t *testing.T) {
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
	if os.Geteuid() == 0 { // another user's, who is fenced and held to a list of system calls
		home, err := os.MkdirTemp("/var/lib", "llmos-again-") // no folder above it belongs to everybody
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

// TestATaskHasNothingOfItsShimsCalm: its timers are as punctual as others', and a program in Go has all processors.
func TestATaskHasNothingOfItsShimsCalm(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	if e := awaitExit(t, start(t, d, dir, shell(dir, `cat /proc/self/timerslack_ns; echo "procs=$GOMAXPROCS"`))); e.State != Succeeded {
		t.Fatalf("got %+v: %s", e, output(t, dir))
	}
	if got := output(t, dir); got != "50000\nprocs=\n" {
		t.Errorf("the task finds %q", got)
	}
}

// TestAnOrderThatComesTooLate is not for the shim's next task.
func TestAnOrderThatComesTooLate(t *testing.T) {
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

// TestAFreeShimGoesWithItsAgent: nobody can give it another task.
func TestAFreeShimGoesWithItsAgent(t *testing.T) {
	d := testDriver(t)
	l := newLone(t, d)
	dir := taskDir(t, d)
	l.give(dir, shell(dir, "true"))
	l.end()
	l.free()
	l.conn.Close()
	waitGone(t, shimThat(t, dir).PID)
}

// TestTheSecondTaskOfAShim is the only one whose its processes are, outlives its agent, and goes with the shim. The end of the first stays known.
func TestTheSecondTaskOfAShim(t *testing.T) {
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
	l.conn.Close() // the agent is killed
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
