package exec

import (
	"errors"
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

// sandboxHost is a data directory and a shared directory for tasks that run as the user nobody.
type sandboxHost struct {
	t            *testing.T
	driver       *Driver
	data, shared string
}

func newSandboxHost(t *testing.T) sandboxHost {
	t.Helper()
	requireRoot(t)
	driver := newTestDriver(t)
	if !driver.SandboxFeatures().SeparatesAttempts() {
		t.Skip("the test needs mount namespaces, and PID namespaces or Linux 6.12")
	}
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		t.Skip("the test needs /usr/bin/python3")
	}
	root, err := os.MkdirTemp("/var/lib", "llmos-sandbox-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(root) })
	if err := os.Chmod(root, 0o755); err != nil {
		t.Fatal(err)
	}
	h := sandboxHost{t: t, driver: driver, data: filepath.Join(root, "data"), shared: filepath.Join(root, "shared")}
	h.mkdir(h.shared)
	return h
}

// mkdir creates a directory that belongs to the tasks' user.
func (h sandboxHost) mkdir(parts ...string) (dirPath string) {
	h.t.Helper()
	dir := filepath.Join(parts...)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		h.t.Fatal(err)
	}
	if err := os.Chown(dir, nobodyID, nobodyID); err != nil {
		h.t.Fatal(err)
	}
	return dir
}

// pythonTaskSpec returns the directory and the spec of a task that runs a Python program.
func (h sandboxHost) pythonTaskSpec(job, rank string, hasPeers bool, program string, args ...string) (taskDir string, _ Spec) {
	h.t.Helper()
	dir := h.mkdir(h.data, "tasks", job+"."+rank)
	spec := shellSpec(dir, "")
	spec.Command, spec.Env = append([]string{"python3", "-uc", program}, args...), append(spec.Env, "TMPDIR="+TempDir(dir))
	spec.User, spec.Confined, spec.HiddenDir, spec.OtherHiddenDirs, spec.JobDir = "nobody", true, h.data, []string{h.shared}, h.mkdir(h.shared, job)
	if hasPeers {
		spec.HasLocalPeers, spec.AttemptDir = true, filepath.Join(h.data, "attempts", job)
		spec.AttemptTempDir = h.mkdir(spec.AttemptDir, "tmp")
		if err := errors.Join(os.Symlink(spec.AttemptTempDir, TempDir(dir)), AddAttemptMember(spec.AttemptDir, dir, 0)); err != nil {
			h.t.Fatal(err)
		}
	}
	return dir, spec
}

// startTask starts a task and waits until the task prints "ready". It returns the task's output.
func (h sandboxHost) startTask(dir string, spec Spec) (outputBeforeReady string) {
	h.t.Helper()
	task := mustStartTask(h.t, h.driver, dir, spec)
	if s := waitForStatus(h.t, task, "a started process", func(s Status) bool { return s.Identity != nil || s.Exit != nil }); s.Exit != nil {
		h.t.Fatalf("the task ended with %+v, want it to start; output: %s", s.Exit, readTaskLog(h.t, dir))
	}
	h.t.Cleanup(func() { task.Kill(); waitForTaskExit(h.t, task) })
	return strings.TrimSuffix(waitForLog(h.t, dir, "ready\n"), "ready\n")
}

// execInTask runs a command in the task in dir and returns the command's output.
func (h sandboxHost) execInTask(dir string, command ...string) (output string) {
	h.t.Helper()
	out, err := io.ReadAll(startExec(h.t, dir, ExecRequest{Command: command}).Stdout)
	if err != nil {
		h.t.Fatal(err)
	}
	return string(out)
}

// targetProgram creates a file and two sockets, and prints the arguments for accessProgram.
const targetProgram = `import ctypes, os, signal, socket, sys
data, fd = ctypes.create_string_buffer(b"weights"), ctypes.CDLL(None).memfd_create(b"tensor", 0)
file = sys.argv[1] + "/file"
open(file, "w").close()
listeners = [socket.create_server(a, family=socket.AF_UNIX) for a in (os.environ["TMPDIR"] + "/sock", "\0llmos-test-%d" % os.getpid())]
print(os.getpid(), ctypes.addressof(data), fd, file, os.path.realpath(os.environ["TMPDIR"]), "ready")
signal.pause()
`

// accessProgram prints the ways in which it can access a targetProgram.
const accessProgram = `import ctypes, os, signal, socket, sys
libc = ctypes.CDLL(None)
pid, address, fd = map(int, sys.argv[1:4])
file, temp = sys.argv[4:6]
def check(result):
    if result < 0: raise OSError()
def memory():
    copy = ctypes.create_string_buffer(8)
    vector = lambda base: (ctypes.c_size_t * 2)(base, 8)
    check(libc.process_vm_readv(pid, vector(ctypes.addressof(copy)), 1, vector(address), 1, 0))
def trace():
    if child := os.fork(): check(-os.waitpid(child, 0)[1])
    else: os._exit(libc.ptrace(0x4206, pid, None, None) != 0) # PTRACE_SEIZE
for name, access in dict(
    read=lambda: open(file), write=lambda: open(file, "a"), chmod=lambda: os.chmod(file, 0o600),
    root=lambda: open(f"/proc/{pid}/root{file}"), signal=lambda: os.kill(pid, signal.SIGCONT), memory=memory, trace=trace,
    getfd=lambda: check(libc.syscall(438, libc.syscall(434, pid, 0), fd, 0)), procfd=lambda: open(f"/proc/{pid}/fd/{fd}"),
    socket=lambda: socket.socket(socket.AF_UNIX).connect(temp + "/sock"),
    tmpdir=lambda: socket.socket(socket.AF_UNIX).connect(os.environ["TMPDIR"] + "/sock"),
    abstract=lambda: socket.socket(socket.AF_UNIX).connect("\0llmos-test-%d" % pid),
).items():
    try: access(); print(name, end=" ")
    except OSError: pass
print("ready")
if len(sys.argv) == 6: signal.pause()
`

func TestSandboxIsolatesAttemptsFromEachOther(t *testing.T) {
	const everything = "read write chmod root signal memory trace getfd procfd socket tmpdir abstract "
	unconfined := ""
	if !sandbox.LandlockScopesSupported() {
		unconfined = "abstract "
	}
	for _, hasPeers := range []bool{false, true} {
		t.Run("local peers "+strconv.FormatBool(hasPeers), func(t *testing.T) {
			h := newSandboxHost(t)
			// This task starts before the target's directories exist.
			earlier, spec := h.pythonTaskSpec("earlier-1", "r0", hasPeers, `import signal; print("ready"); signal.pause()`)
			h.startTask(earlier, spec)
			target, spec := h.pythonTaskSpec("target-2", "r0", hasPeers, targetProgram, filepath.Join(h.shared, "target-2"))
			args := strings.Fields(h.startTask(target, spec))
			command := append(append([]string{"python3", "-c", accessProgram}, args...), "exit")

			if got := h.execInTask(target, command...); got != everything+"ready\n" {
				t.Errorf("a command in the task has access by %q, want %q", got, everything)
			}
			if got := h.execInTask(earlier, "sh", "-c", "ulimit -n 99 && ulimit -n; prlimit --pid "+args[0]+" --cpu=1 || echo denied"); got != "99\ndenied\n" {
				t.Errorf("setting the task's own limit and then another job's printed %q, want \"99\ndenied\n\"", got)
			}
			if got := h.execInTask(earlier, command...); got != unconfined+"ready\n" {
				t.Errorf("exec in another job has access by %q, want %q", got, unconfined)
			}
			if got := h.startTask(h.pythonTaskSpec("later-3", "r0", hasPeers, accessProgram, args...)); got != unconfined {
				t.Errorf("another job has access by %q, want %q", got, unconfined)
			}
			if got := h.execInTask(target, "ls", "-l", "/proc/self/fd"); strings.Contains(got, "mnt:") || strings.Contains(got, "-> /\n") {
				t.Errorf("the exec command has the file descriptors\n%s\nwant none of the sandbox's", got)
			}
			if !hasPeers {
				return
			}
			if got := h.startTask(h.pythonTaskSpec("target-2", "r1", true, accessProgram, args...)); got != everything {
				t.Errorf("another rank has access by %q, want %q", got, everything)
			}
			h.driver = newTestDriver(t)
			if got := h.startTask(h.pythonTaskSpec("target-2", "r2", true, accessProgram, args...)); got != everything {
				t.Errorf("a rank that starts after an agent restart has access by %q, want %q", got, everything)
			}
		})
	}
}

// TestHostMountsReachRunningTasks mounts a file system in a visible entry of a hidden directory, as
// autofs would.
func TestHostMountsReachRunningTasks(t *testing.T) {
	h := newSandboxHost(t)
	mount := func(dir string) {
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	}
	mount(h.shared)
	if err := unix.Mount("", h.shared, "", unix.MS_SHARED, ""); err != nil {
		t.Fatal(err)
	}
	point, link := h.mkdir(h.shared, "datasets", "nfs"), filepath.Join(h.shared, "latest")
	if err := os.Symlink("datasets/nfs", link); err != nil {
		t.Fatal(err)
	}
	dir, spec := h.pythonTaskSpec("train-1", "r0", true, `import signal; print("ready"); signal.pause()`)
	spec.VisiblePaths = []string{filepath.Dir(point), link}
	h.startTask(dir, spec)
	mount(point)
	h.mkdir(point, "images")
	if got := h.execInTask(dir, "ls", link+"/"); got != "images\n" {
		t.Errorf("the task lists %q in a new host mount, want \"images\n\"", got)
	}
}

func TestMountTableOmitsOtherTasks(t *testing.T) {
	h := newSandboxHost(t)
	mount := func(dir string) {
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	}
	mount(h.mkdir(h.data))
	if err := unix.Mount("", h.data, "", unix.MS_SHARED, ""); err != nil {
		t.Fatal(err)
	}
	dir, spec := h.pythonTaskSpec("train-1", "r0", true, `import signal; print("ready"); signal.pause()`)
	mount(h.mkdir(dir, "own"))
	mount(h.mkdir(filepath.Dir(dir), "earlier-1.e1.r0", "fuse"))
	h.startTask(dir, spec)
	mount(h.mkdir(filepath.Dir(dir), "later-1.e1.r0", "fuse"))
	table := h.execInTask(dir, "cat", "/proc/self/mounts")
	if !strings.Contains(table, dir+"/own") || strings.Contains(table, "earlier-1") || strings.Contains(table, "later-1") {
		t.Errorf("the task has this mount table, want only its own mount below %s:\n%s", h.data, table)
	}
}

func TestSharedTempDirCountsTowardDiskLimits(t *testing.T) {
	h := newSandboxHost(t)
	dir, spec := h.pythonTaskSpec("train-1", "r0", true, "")
	s := &shim{dir: dir, spec: spec, tree: &processTree{group: &cgroup.Group{}}}
	if err := os.WriteFile(filepath.Join(spec.AttemptTempDir, "file"), make([]byte, 3<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	for otherLimit, wantMiB := range map[int64]int64{0: 0, 1 << 20: 2, 4 << 20: 0} {
		if err := AddAttemptMember(spec.AttemptDir, "train-1.r1", otherLimit); err != nil {
			t.Fatal(err)
		}
		if got, err := s.sharedTempCharge(); got>>20 != wantMiB || err != nil {
			t.Errorf("sharedTempCharge() with a limit of %d on the other rank = %d, %v; want %d MiB", otherLimit, got, err, wantMiB)
		}
	}
}

func TestWorkdirOfAnotherJobIsRejected(t *testing.T) {
	h := newSandboxHost(t)
	dir, spec := h.pythonTaskSpec("train-1", "r0", false, "")
	spec.Workdir = h.mkdir(h.shared, "other-2")
	want := "working directory " + spec.Workdir + " is not available on node n1, because the task sandbox hides that part of " + h.shared + "; choose another working directory"
	if e := waitForTaskExit(t, mustStartTask(t, h.driver, dir, spec)); e.Code != ExitCannotStart || e.Reason != want {
		t.Errorf("the task ended with %+v, want a start failure with the reason %q", e, want)
	}
}

// Shell scripts write to /dev/stderr, and an MPI rank opens its task's output through /proc.
func TestUnprivilegedTaskCanReopenItsOutput(t *testing.T) {
	h := newSandboxHost(t)
	dir, spec := h.pythonTaskSpec("job", "0", false, `import signal
print("reopened", file=open("/dev/stdout", "w"), flush=True)
open("/dev/stderr", "w").close()
print("ready")
signal.pause()`)
	if got := h.startTask(dir, spec); got != "reopened\n" {
		t.Errorf("the task printed %q, want %q", got, "reopened\n")
	}
	if got := h.execInTask(dir, "sh", "-c", "true </dev/stdin >/dev/stderr && echo reopened >/dev/stdout"); got != "reopened\n" {
		t.Errorf("the exec command printed %q, want %q", got, "reopened\n")
	}
}
