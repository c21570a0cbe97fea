package exec

import (
	"io"
	"net/netip"
	"os"
	osexec "os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/sandbox"
)

// confinementCheckProgram is a Python program to run as a confined task. Each line of its output
// reports one operation that must either succeed or be denied.
const confinementCheckProgram = `import ctypes, mmap, multiprocessing, os, socket, subprocess, threading, time
libc = ctypes.CDLL(None, use_errno=True)
PTRACE_ATTACH, PTRACE_DETACH, CLONE_NEWUSER = 16, 17, 0x10000000
PIDFD_OPEN, PIDFD_GETFD = 434, 438 # some builds of Python lack os.pidfd_open
def tell(what, ok): print(what, "works" if ok else os.strerror(ctypes.get_errno()), flush=True)

seen = []
workers = [threading.Thread(target=seen.append, args=(i,)) for i in range(8)]
[w.start() for w in workers]; [w.join() for w in workers]
tell("threads", len(seen) == 8)

class Vector(ctypes.Structure): _fields_ = [("base", ctypes.c_void_p), ("bytes", ctypes.c_size_t)]
secret, copy = ctypes.create_string_buffer(b"weights"), ctypes.create_string_buffer(8)
child = os.fork()
if child == 0: time.sleep(600)
there, here = Vector(ctypes.addressof(secret), 8), Vector(ctypes.addressof(copy), 8)
tell("another's memory", libc.process_vm_readv(child, ctypes.byref(here), 1, ctypes.byref(there), 1, 0) == 8 and copy.value == b"weights")
fd = libc.syscall(PIDFD_GETFD, libc.syscall(PIDFD_OPEN, child, 0), 1, 0)
tell("another's file", fd >= 0)
tell("a debugger", libc.ptrace(PTRACE_ATTACH, child, None, None) == 0 and os.waitpid(child, 0)[0] == child and libc.ptrace(PTRACE_DETACH, child, None, None) == 0)
os.kill(child, 9); os.waitpid(child, 0)

with multiprocessing.get_context("fork").Pool(1) as pool: tell("a pool", pool.map(abs, [-1]) == [1])
tell("a program", subprocess.run(["true"]).returncode == 0)
tell("shared memory", len(mmap.mmap(-1, 1 << 20)) == 1 << 20)
ctypes.set_errno(0)
tell("a namespace", libc.unshare(CLONE_NEWUSER) == 0)
`

// TestSandboxBlocksOnlyRiskySyscalls checks the confinement that applies to users who are not
// node operators. The task must start inside its cgroup, ordinary operations must work, and
// privileged operations must be denied.
func TestSandboxBlocksOnlyRiskySyscalls(t *testing.T) {
	if !sandbox.SeccompSupported() {
		t.Skip("this machine filters no system calls")
	}
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	script := filepath.Join(dir, "work.py")
	if err := os.WriteFile(script, []byte(confinementCheckProgram), 0o644); err != nil {
		t.Fatal(err)
	}
	spec := shellSpec(dir, "cat /proc/self/cgroup; grep Seccomp: /proc/self/status; python3 "+script+"")
	spec.Env = append(spec.Env, "PATH="+os.Getenv("PATH"), "HOME="+HomeDir(dir))
	spec.Confined, spec.HiddenDir = true, "/nowhere"
	h := mustStartTask(t, d, dir, spec)
	waitForTaskExit(t, h)
	out := readTaskLog(t, dir)
	for _, want := range []string{"Seccomp:\t2\n", "threads works\nanother's memory works\nanother's file works\na debugger works\na pool works\na program works\nshared memory works\na namespace Operation not permitted\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("the confined task printed\n%s\nwant it to contain %q", out, want)
		}
	}
	if g := cgroup.Create(d.hierarchies, "llmos/"+testNodeID+"/probe"); g.Dir != "" {
		defer g.Remove()
		if !strings.Contains(out, "0::/llmos/"+testNodeID+"/") {
			t.Errorf("the confined task printed\n%s\nwant its cgroup to be below /llmos/%s", out, testNodeID)
		}
	}
}

const unshareCommand = "unshare --user --map-root-user --mount true 2>/dev/null"

// TestExecInheritsTaskConfinement checks that an exec command has the same restrictions as its
// task. Tasks of node operators and tasks that may mount file systems have fewer restrictions.
func TestExecInheritsTaskConfinement(t *testing.T) {
	if !sandbox.SeccompSupported() {
		t.Skip("this machine filters no system calls")
	}
	if osexec.Command("sh", "-c", unshareCommand).Run() != nil {
		t.Skip("nobody makes namespaces on this host")
	}
	for _, c := range []struct {
		what, hidden, mode, mounts string
		confined                   bool
	}{
		{"a member's", "/nowhere", "2", "refused", true},
		{"a member's where tasks may mount", "", "2", "mounts", true},
		{"an operator's", "/nowhere", "0", "mounts", false},
	} {
		d := newTestDriver(t)
		dir := newTaskDir(t, d)
		spec := shellSpec(dir, "sleep 600")
		spec.HiddenDir, spec.Confined = c.hidden, c.confined
		h := mustStartTask(t, d, dir, spec)
		waitForTaskStart(t, h)
		s := startExec(t, dir, ExecRequest{Command: []string{"sh", "-c", "grep Seccomp: /proc/self/status; " + unshareCommand + " && echo mounts || echo refused"}})
		out, err := io.ReadAll(s.Stdout)
		if want := "Seccomp:\t" + c.mode + "\n" + c.mounts + "\n"; err != nil || string(out) != want {
			t.Errorf("%s: exec in the task printed %q, %v; want %q", c.what, out, err, want)
		}
		h.Kill()
		waitForTaskExit(t, h)
	}
}

// TestEgressLimitAppliesToTaskAndExec checks that neither a task with an egress allowlist nor its
// exec commands can connect to other hosts. Connecting a UDP socket sends no packets.
func TestEgressLimitAppliesToTaskAndExec(t *testing.T) {
	d := newTestDriver(t)
	if !d.CanRestrictEgress() {
		t.Skip("this host cannot keep tasks to some hosts")
	}
	dir := newTaskDir(t, d)
	const try = `for host in 127.0.0.1 192.0.2.1 192.0.2.2; do (exec 3<>/dev/udp/$host/9) 2>&1 | grep -q "not permitted" && echo "$host refused"; done; true`
	spec := shellSpec(dir, "")
	spec.Command = []string{"bash", "-c", try + "; sleep 600"}
	spec.AllowedHosts = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.2:0")}
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "192.0.2.1 refused\n")
	s := startExec(t, dir, ExecRequest{Command: []string{"bash", "-c", try}})
	exec, err := io.ReadAll(s.Stdout)
	h.Kill()
	waitForTaskExit(t, h)
	if out := readTaskLog(t, dir); out != "192.0.2.1 refused\n" || string(exec) != out || err != nil {
		t.Errorf("the task printed %q and exec printed %q (error %v), want \"192.0.2.1 refused\" from both", out, exec, err)
	}
}
