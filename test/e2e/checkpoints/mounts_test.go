package checkpoints

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"llmos/agent/exec/procfs"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// This file starts clusters whose agents mount restored files, and finds the mounts and their
// servers.

func skipWithoutMounts(t *testing.T) {
	if testing.Short() {
		t.Skip("the test takes several seconds")
	}
	if os.Geteuid() != 0 {
		t.Skip("only an agent that runs as root can mount restored files")
	}
	device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("FUSE is not available: %v", err)
	}
	device.Close()
}

// startMountingCluster starts a cluster whose agents can mount restored files. If diskBytes is
// positive, each agent's data directory is a tmpfs of that size.
func startMountingCluster(t *testing.T, agents int, diskBytes int64, agentArgs func(i int) []string) *testCluster {
	skipWithoutMounts(t)
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil { // tasks may run as another user
		t.Fatal(err)
	}
	t.Cleanup(func() { unmountAll(t, dir) })
	if diskBytes > 0 {
		for i := range agents {
			mountTmpfs(t, filepath.Join(dir, fmt.Sprint("agent", i+1)), diskBytes)
		}
	}
	cfg := rig.Config{Dir: dir, Servers: 1, Agents: agents, Devices: "none", NoSharedDir: true, AgentArgs: agentArgs}
	return &testCluster{fixture.Start(t, cfg)}
}

func mountTmpfs(t *testing.T, dir string, size int64) {
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=755", size)); err != nil {
		t.Fatalf("Mount(tmpfs, %s) returned %v, want no error", dir, err)
	}
}

// unmountAll removes the mounts below dir. A killed agent leaves the mounts of its tasks behind.
func unmountAll(t testing.TB, dir string) {
	for _, point := range slices.Backward(mountsBelow(t, dir)) {
		if err := syscall.Unmount(point, syscall.MNT_DETACH); err != nil {
			t.Errorf("Unmount(%s) returned %v, want no error", point, err)
		}
	}
}

// mountsBelow returns the sorted mount points below dir.
func mountsBelow(t testing.TB, dir string) (points []string) {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range procfs.ParseMounts(string(table)) {
		if strings.HasPrefix(m.Mountpoint, dir+"/") {
			points = append(points, m.Mountpoint)
		}
	}
	slices.Sort(points)
	return points
}

// mountServersIn returns the PIDs of the checkpoint-mount processes whose task directory is dir or
// is below dir.
func mountServersIn(t testing.TB, dir string) (pids []int) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		line, _ := os.ReadFile(filepath.Join("/proc", entry.Name(), "cmdline")) // the process may have exited
		args := strings.Split(string(line), "\x00")
		if len(args) > 2 && args[1] == "checkpoint-mount" && strings.HasPrefix(args[2]+"/", dir+"/") {
			pids = append(pids, pid)
		}
	}
	return pids
}

// mountServerOfRank returns the PID of the checkpoint-mount process of a rank.
func (j *trainingJob) mountServerOfRank(rank int) int {
	j.T.Helper()
	dir := j.taskDir(rank)
	pids := mountServersIn(j.T, dir)
	if len(pids) != 1 {
		j.T.Fatalf("mountServersIn(%s) returned %v, want one process", dir, pids)
	}
	return pids[0]
}

// checkRanksHaveMounts checks that every rank of the current attempt gets files on demand.
func (j *trainingJob) checkRanksHaveMounts() {
	j.T.Helper()
	for rank := range j.ranks {
		j.mountServerOfRank(rank)
		dir := j.taskDir(rank)
		want := filepath.Join(dir, "work")
		if got := mountsBelow(j.T, dir); !slices.Contains(got, want) {
			j.T.Fatalf("mountsBelow(%s) returned %q, want a list that contains %s", dir, got, want)
		}
	}
}
