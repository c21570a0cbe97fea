package exec

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/diskusage"
	"llmos/agent/exec/procfs"
	"llmos/agent/exec/tasklog"
)

// requireCgroupController skips the test if this process cannot create a cgroup with the given
// controller.
func requireCgroupController(t *testing.T, controller, v2File string) {
	t.Helper()
	h := cgroup.DetectHierarchies()
	g := cgroup.Create(h, cgroup.RootName+"/"+testNodeID+"/probe")
	_, v1 := g.V1[controller]
	_, err := os.Stat(filepath.Join(g.Dir, v2File))
	g.Remove()
	if !v1 && (g.Dir == "" || err != nil) {
		t.Skipf("this machine lets us make no %s cgroup", controller)
	}
}

// checkNoProcessesLeft checks that a finished task has left no process and no cgroup behind.
func checkNoProcessesLeft(t *testing.T, d *Driver, dir string) {
	t.Helper()
	for _, pid := range procfs.ListPIDs() {
		if hasTaskDirEnv(pid, dir) {
			t.Errorf("process %d still runs after its task ended, want it killed", pid)
		}
	}
	var spec Spec
	if _, err := readJSON(dir, specFile, &spec); err != nil {
		t.Fatal(err)
	}
	if spec.Cgroup != "" && len(cgroup.Open(d.hierarchies, spec.Cgroup).PIDs()) > 0 {
		t.Error("the task's cgroup still has processes after the task ended, want none")
	}
}

func TestChildOOMKillAppearsInExitReason(t *testing.T) {
	requireCgroupController(t, "memory", "memory.max")
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "tail /dev/zero; exit 1")
	spec.MemoryBytes = 64 << 20
	if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.State != Failed || e.Reason != "OOM killed: 64 MiB limit" {
		t.Errorf("the task ended with %+v, want the failure \"OOM killed: 64 MiB limit\"", e)
	}
	checkNoProcessesLeft(t, d, dir)
}

func TestForkBombIsContained(t *testing.T) {
	requireCgroupController(t, "pids", "pids.max")
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "bomb() { bomb | bomb & bomb; }; bomb")
	spec.PIDLimit = 64
	e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
	if e.State != Failed || !strings.HasPrefix(e.Reason, "reached its limit of 64 processes and threads (") {
		t.Errorf("the fork bomb ended with %+v, want a failure for reaching the limit of 64 processes", e)
	}
	checkNoProcessesLeft(t, d, dir)
}

func TestDaemonizedChildrenIgnoringSignalsAreKilled(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	const deaf = `trap "" TERM HUP INT; `
	spec := shellSpec(dir, deaf+`(setsid sh -c '`+deaf+`(setsid sh -c "`+`trap \"\" TERM; echo \$\$; while :; do sleep 600; done" &) ; sleep 600' &); while :; do sleep 600; done`)
	spec.GraceMS = 50
	h := mustStartTask(t, d, dir, spec)
	waitForTaskStart(t, h)
	waitForLog(t, dir, "\n")
	h.Stop()
	if e := waitForTaskExit(t, h); e.State != Stopped {
		t.Errorf("the task with daemonized children ended with %+v, want state Stopped", e)
	}
	checkNoProcessesLeft(t, d, dir)
}

func TestTaskOverDiskLimitFails(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	d := newTestDriver(t)
	for _, c := range []struct{ name, script string }{
		{"a file", `head -c 30000000 /dev/urandom > big; sleep 600`},
		{"many files in tmp", `mkdir -p "$TMPDIR/a/b"; for i in $(seq 300); do head -c 100000 /dev/urandom > "$TMPDIR/a/b/$i"; done; sleep 600`},
		{"a deleted file", `exec 3>big; rm big; head -c 30000000 /dev/urandom >&3; sleep 600`},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			spec := shellSpec(dir, c.script)
			spec.Env = append(spec.Env, "TMPDIR="+TempDir(dir))
			spec.DiskBytes = 20 << 20
			if e := waitForTaskExit(t, mustStartTask(t, d, dir, spec)); e.State != Failed || e.Reason != "exceeded its disk limit of 20 MiB" {
				t.Errorf("the task ended with %+v, want the failure \"exceeded its disk limit of 20 MiB\"", e)
			}
			checkNoProcessesLeft(t, d, dir)
		})
	}
}

func TestDiskUsageIgnoresLinksAndHoles(t *testing.T) {
	dir := t.TempDir()
	write := func(name string, n int) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(strings.Repeat("x", n)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	count := func() int64 {
		t.Helper()
		n, err := diskusage.AllocatedBytes([]string{dir}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	empty := count()
	write("a", 1<<20)
	one := count() - empty
	if one < 1<<20 || one > 1<<20+64<<10 {
		t.Fatalf("AllocatedBytes() counted %d bytes for one file, want about 1 MiB", one)
	}
	if err := os.Link(filepath.Join(dir, "a"), filepath.Join(dir, "b")); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/usr", filepath.Join(dir, "usr")); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(filepath.Join(dir, "a"), 1<<30); err != nil { // Extending the file makes it sparse.
		t.Fatal(err)
	}
	if n := count() - empty; n > one+64<<10 {
		t.Errorf("AllocatedBytes() grew by %d bytes for a hard link, a symlink and a sparse file, want at most 64 KiB", n-one)
	}
	fd, err := unix.Open(dir, unix.O_DIRECTORY|unix.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	for range diskusage.MaxDepth + 10 {
		if err := unix.Mkdirat(fd, "d", 0o700); err != nil {
			t.Fatal(err)
		}
		next, err := unix.Openat(fd, "d", unix.O_DIRECTORY|unix.O_RDONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		unix.Close(fd)
		fd = next
	}
	unix.Close(fd)
	if _, err := diskusage.AllocatedBytes([]string{dir}, nil); err != diskusage.ErrTooDeep {
		t.Errorf("AllocatedBytes() for deeply nested directories returned %v, want ErrTooDeep", err)
	}
}

func TestDiskScanIntervalAdaptsToHeadroomAndCost(t *testing.T) {
	for _, c := range []struct {
		left int64
		took time.Duration
		want time.Duration
	}{
		{-5, 0, time.Second}, {1 << 20, 0, time.Second}, {5 << 30, 0, 5 * time.Second},
		{1 << 40, 0, 10 * time.Second}, {0, time.Second, 20 * time.Second},
	} {
		if got := diskScanInterval(c.left, c.took).Round(100 * time.Millisecond); got != c.want {
			t.Errorf("diskScanInterval(%d, %s) = %s, want %s", c.left, c.took, got, c.want)
		}
	}
}

// A task with a huge amount of output uses no more disk space than its log limit, and little of the
// shim's memory.
func TestHugeLogUsesBoundedDiskAndMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "head -c 200000000 /dev/zero; echo done >&2")
	spec.LogMaxBytes = 1 << 20
	h := mustStartTask(t, d, dir, spec)
	waitForTaskStart(t, h)
	var c shimClaim
	if _, err := readJSON(dir, claimFile, &c); err != nil {
		t.Fatal(err)
	}
	peak := int64(0)
	e := *waitForStatus(t, h, "an exit", func(s Status) bool {
		peak = max(peak, peakMemory(c.PID))
		return s.Exit != nil
	}).Exit
	if e.State != Succeeded {
		t.Errorf("the task with a huge log ended with %+v, want success", e)
	}
	if peak > maxShimPeakBytes {
		t.Errorf("the shim's peak memory was %d MiB, want at most %d MiB", peak>>20, maxShimPeakBytes>>20)
	}
	size := int64(0)
	err := filepath.WalkDir(filepath.Join(dir, tasklog.DirName), func(_ string, entry fs.DirEntry, err error) error {
		if info, ierr := entry.Info(); ierr == nil && !entry.IsDir() {
			size += info.Size()
		}
		return err
	})
	if err != nil || size > spec.LogMaxBytes+tasklog.ReadBufferBytes {
		t.Errorf("the log uses %d bytes on disk, want at most about %d (error %v)", size, spec.LogMaxBytes, err)
	}
}

// peakMemory returns a process's peak resident memory in bytes.
func peakMemory(pid int) int64 {
	text, _ := readProcField("/proc/"+strconv.Itoa(pid)+"/status", "VmHWM:")
	kib, _ := strconv.ParseInt(strings.TrimSuffix(text, " kB"), 10, 64)
	return kib << 10
}

func readProcField(path, key string) (string, bool) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", false
	}
	for line := range strings.Lines(string(data)) {
		if value, found := strings.CutPrefix(line, key); found {
			return strings.TrimSpace(value), true
		}
	}
	return "", false
}
