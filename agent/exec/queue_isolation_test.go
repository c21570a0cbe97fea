package exec

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/exec/cgroup"
)

// isolatedSpec is like spec for a task with local peers in the queue with the given tag.
func (h sandboxHost) isolatedSpec(job, rank string, tag cgroup.QueueTag, program string) (taskDir string, _ Spec) {
	h.t.Helper()
	if !h.driver.CanIsolateQueues() {
		h.t.Skip("this host cannot isolate queues")
	}
	dir, spec := h.pythonTaskSpec(job, rank, true, program)
	if tag != 0 {
		spec.Isolation = QueueIsolation{Tag: tag, SharedMemDir: h.mkdir(spec.AttemptDir, "shm")}
	}
	return dir, spec
}

// echoProgram serves TCP and UDP on one port for IPv4 and IPv6, and prints the port. It also prints
// the datagrams that it receives.
const echoProgram = `import socket
while True:
    tcp, udp = socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    try: udp.bind(("::", tcp.getsockname()[1])); break
    except OSError: pass
print(tcp.getsockname()[1], "ready")
while True:
    data, peer = udp.recvfrom(99)
    print(data.decode())
    udp.sendto(data, peer)
`

// dialProgram connects to an echoProgram. If access is expected, it waits for each response.
// Otherwise it keeps the sockets open, because loopback delivers a packet before the call returns.
const dialProgram = `import select, socket, sys
port, name, wait = int(sys.argv[1]), sys.argv[2], 60 if sys.argv[3] == "allowed" else 0
for family, host in (socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"):
    tcp, udp = socket.socket(family), socket.socket(family, socket.SOCK_DGRAM)
    tcp.setblocking(False)
    tcp.connect_ex((host, port))
    if select.select([], [tcp], [], wait)[1] and not tcp.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR): print("tcp", end=" ")
    try: udp.sendto(name.encode(), (host, port))
    except PermissionError: continue
    if select.select([udp], [], [], wait)[0]: print("udp", end=" ")
`

func TestTasksOfIsolatedQueuesCannotInterconnect(t *testing.T) {
	h := newSandboxHost(t)
	type task struct {
		name, dir, port string
		tag             cgroup.QueueTag
	}
	tasks := []task{{name: "open-1"}, {name: "red-2", tag: 1 << 63}, {name: "red-3", tag: 1 << 63}, {name: "blue-4", tag: 1 << 62}}
	for i, k := range tasks {
		dir, spec := h.isolatedSpec(k.name, "r0", k.tag, echoProgram)
		tasks[i].dir, tasks[i].port = dir, strings.TrimSpace(h.startTask(dir, spec))
	}
	host, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer host.Close()
	_, hostPort, _ := net.SplitHostPort(host.Addr().String())
	for _, to := range tasks {
		for _, from := range tasks {
			access, want := "blocked", ""
			if from.tag == to.tag {
				access, want = "allowed", "tcp udp tcp udp "
			}
			if got := h.execInTask(from.dir, "python3", "-c", dialProgram, to.port, access, access); got != want {
				t.Errorf("%s reaches %s by %q, want %q", from.name, to.name, got, want)
			}
		}
		for _, network := range []string{"tcp", "udp"} {
			conn, err := net.DialTimeout(network, "127.0.0.1:"+to.port, testTimeout)
			if err == nil {
				defer conn.Close()
				_, err = conn.Write([]byte("host"))
			}
			if err != nil {
				t.Fatalf("the host cannot connect to %s: %v", to.name, err)
			}
		}
		if out := waitForLog(t, to.dir, "host"); strings.Contains(out, "blocked") {
			t.Errorf("%s received a datagram from another queue, want it blocked; output:\n%s", to.name, out)
		}
		if got := h.execInTask(to.dir, "python3", "-c", `import socket; socket.create_connection(("127.0.0.1", `+hostPort+`), 60); print("ok")`); got != "ok\n" {
			t.Errorf("connecting from %s to the host printed %q, want \"ok\n\"", to.name, got)
		}
	}
}

func TestIsolatedAttemptHasPrivateDirectories(t *testing.T) {
	h := newSandboxHost(t)
	const idle = `import signal; print("ready"); signal.pause()`
	kept := filepath.Join(t.TempDir(), "kept")
	if err := os.WriteFile(kept, []byte("kept\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	var dirs []string
	for _, id := range [][2]string{{"red-1", "r0"}, {"red-1", "r1"}, {"red-2", "r0"}} {
		dir, spec := h.isolatedSpec(id[0], id[1], 1, idle)
		spec.HasLocalPeers, spec.VisiblePaths = id[0] == "red-1", []string{kept}
		h.startTask(dir, spec)
		dirs = append(dirs, dir)
	}
	name := filepath.Base(filepath.Dir(h.data))
	script, memory := "/tmp/"+name, "/dev/shm/"+name
	h.execInTask(dirs[0], "sh", "-c", "echo shared >"+memory+"; printf '#!/bin/sh\ncat "+memory+"' >"+script+"; chmod +x "+script)
	if got := h.execInTask(dirs[1], script); got != "shared\n" {
		t.Errorf("another rank of the attempt read %q from the shared file, want \"shared\n\"", got)
	}
	if got := h.execInTask(dirs[2], "cat", script, memory, kept); got != "kept\n" && strings.HasPrefix(kept, "/tmp/") {
		t.Errorf("another attempt read %q, want only \"kept\n\"", got)
	}
	for _, path := range []string{script, memory} {
		if os.Remove(path) == nil {
			t.Errorf("the task created %s on the host, want the file only in its private directory", path)
		}
	}
}

func TestIsolatedTaskFailsWithoutNetworkFilter(t *testing.T) {
	d := newTestDriver(t)
	withoutCgroups := d.cfg
	withoutCgroups.NodeID = ""
	d = NewDriver(withoutCgroups)
	defer d.Close()
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "true")
	spec.Isolation.Tag = 1
	const want = "the task was not started, because node n1 cannot block connections to other queues: the task has no cgroup v2"
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.Code != ExitCannotStart || e.Reason != want || !e.Blameless {
		t.Errorf("the task ended with %+v, want a blameless start failure with the reason %q", e, want)
	}
}
