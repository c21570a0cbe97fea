package exec

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
)

// TestUsageMeterCountsDiskAndNetworkBytes checks that a task's usage includes the bytes that its
// processes wrote and sent, even after those processes exit. Network usage is measured both per
// cgroup and per connection.
func TestUsageMeterCountsDiskAndNetworkBytes(t *testing.T) {
	t.Run("by group", func(t *testing.T) { checkMeterCountsTaskUsage(t, true) })
	t.Run("by connection", func(t *testing.T) { checkMeterCountsTaskUsage(t, false) })
}

func checkMeterCountsTaskUsage(t *testing.T, byGroup bool) {
	d := newTestDriver(t)
	if d.hierarchies.Unified == "" && d.hierarchies.V1["memory"] == "" {
		t.Skip("no cgroups are mounted")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	dir := newTaskDir(t, d)
	door := filepath.Join(dir, "go")
	if err := unix.Mkfifo(door, 0o600); err != nil {
		t.Fatal(err)
	}
	h := mustStartTask(t, d, dir, Spec{TaskID: "t-1.e1.r0", NodeName: "n1", GraceMS: 5000, Env: []string{"PATH=/usr/bin:/bin", taskDirEnvPrefix + dir},
		Command: []string{"/bin/bash", "-c", `read -r _ < "$1/go"
			(dd if=/dev/zero of="$1/data" bs=1M count=8 conv=fsync; dd if="$1/data" of=/dev/null bs=1M iflag=direct) 2>/dev/null
			exec 3<>/dev/tcp/127.0.0.1/$2; head -c 3000000 /dev/zero >&3; read -r _ < "$1/go"`, "task", dir, port}})
	id := waitForTaskStart(t, h)
	m := d.NewUsageMeter()
	defer m.Close()
	if !byGroup {
		m.Close()
		m.traffic = nil
	} else if m.traffic == nil {
		t.Skip("the kernel does not count here")
	}
	before, ok := m.Read(dir, id.Cgroup)
	if !ok {
		t.Skip("the groups here tell nothing of a task")
	}
	open := func() {
		f, err := os.OpenFile(door, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteString("go\n")
			f.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	open()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if n, err := io.CopyN(io.Discard, c, 3_000_000); err != nil {
		t.Fatalf("receiving from the task returned %d bytes, %v; want 3000000", n, err)
	}
	m.connections = connSnapshot{} // Discard the cached connection counters, so that Read fetches new ones.
	now, ok := m.Read(dir, id.Cgroup)
	c.Close()
	if !ok || now.CPUNanos <= before.CPUNanos {
		t.Errorf("UsageMeter.Read() = %+v, want more CPU time than in the earlier %+v", now, before)
	}
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
		t.Log("the test's folder is on no disk")
	} else if out, in := now.Disk.Out-before.Disk.Out, now.Disk.In-before.Disk.In; !now.Disk.Known || out < 8<<20 || out > 10<<20 || in < 8<<20 || in > 12<<20 {
		t.Errorf("the disk counters went from %+v to %+v, want about 8 MiB more in each direction", before.Disk, now.Disk)
	}
	if out := now.Network.Out - before.Network.Out; !now.Network.Known || out < 2_500_000 || out > 4_000_000 { // The last ACK may still be in flight.
		t.Errorf("the network counters went from %+v to %+v, want about 3 MB more sent", before.Network, now.Network)
	}
	open()
	waitForTaskExit(t, h)
	if m.ForgetTask(dir); len(m.tasks) != 0 {
		t.Errorf("the meter tracks %d tasks after ForgetTask(), want 0", len(m.tasks))
	}
}

// TestUsageMeterReadsCgroupV2Files reads usage from files that mimic a host with only cgroup v2.
func TestUsageMeterReadsCgroupV2Files(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "llmos/n/slot-1")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"cpu.stat":       "usage_usec 2500000\nuser_usec 2000000\nsystem_usec 500000\ncore_sched.force_idle_usec 0\nnr_periods 0\n",
		"memory.current": "104857600\n",
		"memory.stat":    "anon 73400320\nfile 31457280\ninactive_anon 0\nactive_anon 73400320\ninactive_file 20971520\n",
		"cgroup.procs":   strconv.Itoa(os.Getpid()) + "\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	m := &UsageMeter{hierarchies: cgroup.Hierarchies{Unified: root}, tasks: map[string]*meteredTask{}}
	u, ok := m.Read(t.TempDir(), "llmos/n/slot-1")
	if !ok || u.CPUNanos != 2.5e9 || u.MemoryBytes != 80<<20 || !u.Disk.Known || !u.Network.Known {
		t.Errorf("UsageMeter.Read() = %+v, %v; want 2.5s of CPU, 80 MiB of memory and known disk and network usage", u, ok)
	}
}
