package exec

import (
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/sandbox"
)

func requireRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can hold tasks to devices and run them as another user")
	}
}

// The test covers both the cgroup v1 and the cgroup v2 device controls, whichever this machine
// prefers.
func TestCgroupRestrictsDeviceAccess(t *testing.T) {
	requireRoot(t)
	for _, way := range []string{"v2", "v1"} {
		t.Run(way, func(t *testing.T) {
			h := cgroup.DetectHierarchies()
			switch {
			case way == "v1" && h.V1["devices"] == "":
				t.Skip("no devices controller of v1 is mounted")
			case way == "v1":
				h.Unified = ""
			case h.Unified == "":
				t.Skip("no unified hierarchy is mounted")
			}
			node := filepath.Join(t.TempDir(), "zero2") // This device file is /dev/zero (1:5) under another name.
			if err := unix.Mknod(node, unix.S_IFCHR|0o666, int(unix.Mkdev(1, 5))); err != nil {
				t.Skip("no device files can be made here: ", err)
			}
			g := cgroup.Create(h, cgroup.RootName+"/"+testNodeID+"/devices-"+way)
			defer g.Remove()
			if err := g.LimitDevices(cgroup.BuildDeviceRules(nil, nil)); err != nil {
				t.Fatal(err)
			}
			out := runScriptInCgroup(t, g, `echo x > /dev/null && head -c 1 /dev/zero >/dev/null && head -c 1 /dev/urandom > /dev/null && head -c 1 `+node+` >/dev/null && echo base
				mknod `+node+`.k c 1 11 && echo made; head -c 1 `+node+`.k >/dev/null 2>&1 || echo kept from kmsg
				mknod `+node+`.b b 254 0; head -c 1 `+node+`.b >/dev/null 2>`+node+`.err; grep -o "Operation not permitted" `+node+`.err`)
			if want := "base\nmade\nkept from kmsg\nOperation not permitted\n"; out != want {
				t.Errorf("the device access script printed %q, want %q", out, want)
			}
		})
	}
}

// runScriptInCgroup runs a shell script in the cgroup g and returns its output.
func runScriptInCgroup(t *testing.T, g *cgroup.Group, script string) (output string) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	f := &forkThread{group: g, work: make(chan func()), ready: make(chan struct{})}
	go cgroup.RunOffMainThread(func() {
		g.AddCurrentThread()
		close(f.ready)
		for fn := range f.work {
			fn()
		}
	})
	pid, err := f.startTask(&launchConfig{path: "/bin/sh", argv: []string{"sh", "-c", script}, env: []string{"PATH=/usr/bin:/bin"}, workdir: "/"}, w, w)
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	buf := make([]byte, 4096)
	for {
		n, err := r.Read(buf)
		b.Write(buf[:n])
		if err != nil {
			break
		}
	}
	if _, err := unix.Wait4(pid, nil, 0, nil); err != nil {
		t.Fatal(err)
	}
	f.leaveCgroup()
	close(f.work)
	return b.String()
}

// A task that runs as another user can access its own directory and the job's directory. It cannot
// access the agent's files or another task's directory, even if that task runs as the same user.
func TestLandlockHidesOtherTasksAndAgentFiles(t *testing.T) {
	requireRoot(t)
	if !sandbox.LandlockSupported() {
		t.Skip("this kernel has no Landlock that lets files be moved")
	}
	home, err := os.MkdirTemp("/var/lib", "llmos-fence-") // No parent directory may be world-writable.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	secret, neighbour, jobDir, dir := filepath.Join(home, "secret"), filepath.Join(home, "tasks/b/work"), filepath.Join(home, "shared/j"), filepath.Join(home, "tasks/a")
	for _, p := range []string{neighbour, jobDir, dir} {
		if err := os.MkdirAll(p, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range []string{neighbour, jobDir} {
		if err := os.Chown(p, 65534, 65534); err != nil {
			t.Fatal(err)
		}
	}
	for _, p := range []string{secret, filepath.Join(neighbour, "model")} {
		if err := os.WriteFile(p, []byte("secret\n"), 0o666); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chmod(home, 0o755); err != nil {
		t.Fatal(err)
	}
	d := newTestDriver(t)
	spec := shellSpec(dir, `cat `+secret+` `+neighbour+`/model; rm -f `+neighbour+`/model; touch `+neighbour+`/new
		mkdir -p x y && echo own > x/f && mv x/f y/g && cat y/g && echo job > `+jobDir+`/f && cat `+jobDir+`/f && ls / > /dev/null && echo tmp > /tmp/llmos-fence-$$ && mv /tmp/llmos-fence-$$ z && cat z
		cat /proc/$PPID/environ > /dev/null 2>&1 || echo apart`)
	spec.User, spec.HiddenDir, spec.JobDir = "nobody", home, jobDir
	h := mustStartTask(t, d, dir, spec)
	waitForTaskExit(t, h)
	out := readTaskLog(t, dir)
	denied := "Permission denied"
	if sandbox.MountNamespacesSupported() {
		denied = "No such file or directory"
	}
	if _, err := os.Stat(filepath.Join(neighbour, "model")); err != nil {
		t.Error(err)
	}
	for _, want := range []string{secret + ": " + denied, neighbour + "/model: " + denied, neighbour + "/new': " + denied, "own\njob\ntmp\napart\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("the sandboxed task printed\n%s\nwant it to contain %q", out, want)
		}
	}
}

func TestLandlockIsSkippedForTaskDirUnderTmp(t *testing.T) {
	requireRoot(t)
	d := newTestDriver(t)
	dir := newTaskDir(t, d) // The task directory is under /tmp, and the task must still be able to read its own files.
	for p := dir; p != "/tmp" && p != "/"; p = filepath.Dir(p) {
		if err := os.Chmod(p, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	spec := shellSpec(dir, "f=$(mktemp /tmp/llmos-XXXXXX) && echo mine > $f && cat $f && rm $f")
	spec.User, spec.HiddenDir = "nobody", filepath.Dir(dir)
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.State != Succeeded || readTaskLog(t, dir) != "mine\n" {
		t.Errorf("the task under /tmp ended with %+v and printed %q, want success and \"mine\n\"", e, readTaskLog(t, dir))
	}
}

func TestWorkdirSymlinkIntoDataDirIsRejected(t *testing.T) {
	d := newTestDriver(t)
	home := t.TempDir()
	dir, other := filepath.Join(home, "tasks/a"), filepath.Join(home, "tasks/b/work")
	for _, p := range []string{dir, other} {
		if err := os.MkdirAll(p, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(other, link); err != nil {
		t.Fatal(err)
	}
	spec := shellSpec(dir, "true")
	spec.Workdir, spec.HiddenDir = link, home
	want := "working directory " + link + " resolves to " + other + " on node n1, which is private to the agent"
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.Code != ExitCannotStart || e.Reason != want {
		t.Errorf("the task ended with %+v, want a start failure with the reason %q", e, want)
	}
	if err := os.Symlink("/etc", filepath.Join(home, "tasks/work")); err != nil {
		t.Fatal(err)
	}
	dir2 := filepath.Join(home, "tasks")
	if e := waitForTaskExit(t, mustStartTask(t, d, dir2, shellSpec(dir2, "true"))); e.Code != ExitCannotStart || !strings.Contains(e.Reason, "is not a private directory of the task") {
		t.Errorf("the task whose home is a symlink ended with %+v, want a start failure \"is not a private directory\"", e)
	}
}

// TestIsolatedTaskCannotSeeOtherTasksProcesses checks that an isolated task and its exec commands
// see only that task's processes. The environment and arguments of the same user's other tasks may
// contain secrets.
func TestIsolatedTaskCannotSeeOtherTasksProcesses(t *testing.T) {
	requireRoot(t)
	if !sandbox.LandlockSupported() {
		t.Skip("this kernel has no Landlock that lets files be moved")
	}
	home, err := os.MkdirTemp("/var/lib", "llmos-fence-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	if err := os.Chmod(home, 0o755); err != nil {
		t.Fatal(err)
	}
	d := newTestDriver(t)
	var pids []string
	var dirs []string
	for _, name := range []string{"a", "b"} {
		dir := filepath.Join(home, name)
		if err := os.Mkdir(dir, 0o711); err != nil {
			t.Fatal(err)
		}
		spec := shellSpec(dir, "sleep 600 & wait")
		spec.User, spec.HiddenDir = "nobody", home
		h := mustStartTask(t, d, dir, spec)
		pids, dirs = append(pids, strconv.Itoa(waitForTaskStart(t, h).PID)), append(dirs, dir)
		defer func() { h.Kill(); waitForTaskExit(t, h) }()
	}
	list := `for pid in ` + strings.Join(pids, " ") + `; do tr '\0' ' ' < /proc/$pid/cmdline && tr '\0' '\n' < /proc/$pid/environ | grep -c LLMOS_TASK_DIR; done 2>/dev/null
		set -- /proc/[0-9]*; while [ $# -lt 3 ]; do set -- /proc/[0-9]*; done; echo $#`
	s := startExec(t, dirs[0], ExecRequest{Command: []string{"sh", "-c", list}})
	out, err := io.ReadAll(s.Stdout)
	if want := "/bin/sh -c sleep 600 & wait 1\n3\n"; err != nil || string(out) != want { // The three processes are the script, its child and the exec command.
		t.Errorf("exec in the first of two tasks listed the processes %q (error %v), want %q", out, err, want)
	}
}
