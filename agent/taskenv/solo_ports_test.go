package taskenv

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
)

// newTestPortAllocator returns a SoloPortAllocator for the ten ports that start at first. The again
// function simulates an agent restart, and begin creates a task.
func newTestPortAllocator(t *testing.T, first int) (a *SoloPortAllocator, again func() *SoloPortAllocator, begin func(n int) string) {
	t.Helper()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "tasks"), 0o700); err != nil {
		t.Fatal(err)
	}
	again = func() *SoloPortAllocator {
		a := NewSoloPortAllocator(filepath.Join(dir, "ports"), filepath.Join(dir, "tasks"), first+8, first+12)
		a.minPort, a.maxPort = first, first+9
		return a
	}
	return again(), again, func(n int) string {
		id := fmt.Sprintf("j-%d.e1.r0", n)
		if err := os.Mkdir(filepath.Join(dir, "tasks", id), 0o700); err != nil {
			t.Fatal(err)
		}
		return id
	}
}

// releaseAllLocks releases the allocator's port locks, as an agent's exit would.
func (a *SoloPortAllocator) releaseAllLocks() {
	for _, g := range a.claims {
		if g.lockFD != 0 {
			_ = unix.Close(g.lockFD)
		}
	}
}

// findFreePorts finds n consecutive free ports below the ranges that Linux and other tests use.
func findFreePorts(t *testing.T, n int) (first int) {
	t.Helper()
	for first = 4000; first < 11000; first += n {
		taken := 0
		for port := range n {
			if !isPortFree(first + port) {
				taken++
			}
		}
		if taken == 0 {
			return first
		}
	}
	t.Fatalf("found no %d consecutive free ports for the test", n)
	return 0
}

// TestPortAllocatorForSingleTaskJobsSkipsPortsInUse allocates from ten ports. Two are in the range that the
// servers allocate, an unrelated program uses one, and another agent's task has one.
func TestPortAllocatorForSingleTaskJobsSkipsPortsInUse(t *testing.T) {
	first := findFreePorts(t, 10)
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first+3))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, again, begin := newTestPortAllocator(t, first)
	other, _, beginThere := newTestPortAllocator(t, first)
	defer other.releaseAllLocks()
	taken := map[int]string{first + 3: "the program that listens", first + 8: "the ledger", first + 9: "the ledger"}
	take := func(a *SoloPortAllocator, id string) {
		t.Helper()
		port := a.Allocate(id, true)
		if port < first || port > first+9 || taken[port] != "" {
			t.Fatalf("Allocate(%s) = %d, want a free port from %d to %d (current owner: %q)", id, port, first, first+9, taken[port])
		}
		taken[port] = id
	}
	take(other, beginThere(100))
	tasks := []string{begin(0), begin(1), begin(2)}
	for _, id := range tasks {
		take(a, id)
	}
	a.releaseAllLocks()
	a = again() // The agent restarts. Its tasks are running but may not be listening yet.
	for n := range 3 {
		take(a, begin(10+n))
	}
	if port := a.Allocate(begin(20), true); port != 0 {
		t.Fatalf("Allocate() with all ports in use = %d (owner %q), want 0", port, taken[port])
	}
	if err := exec.WriteExit(filepath.Join(a.tasksDir, tasks[1]), exec.Exit{State: exec.Failed}); err != nil {
		t.Fatal(err)
	}
	if port := a.Allocate(begin(21), true); taken[port] != tasks[1] {
		t.Errorf("Allocate() after %s ended = %d (owner %q), want the ended task's port", tasks[1], port, taken[port])
	}
	a.releaseAllLocks()
}

// TestSingleTaskJobsGetWholePortBlocks allocates from four blocks. An unrelated program listens in
// the second block.
func TestSingleTaskJobsGetWholePortBlocks(t *testing.T) {
	first := findFreePorts(t, 4*soloBlockSize)
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first+soloBlockSize+2))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, _, begin := newTestPortAllocator(t, first)
	defer a.releaseAllLocks()
	a.maxPort, a.ledgerMin, a.ledgerMax = first+4*soloBlockSize-1, 0, 0
	var offsets []int
	for n := range 5 {
		offsets = append(offsets, a.Allocate(begin(n), true)-first)
	}
	slices.Sort(offsets[:3])
	if want := []int{0, 2 * soloBlockSize, 3 * soloBlockSize, soloBlockSize}; !slices.Equal(offsets[:4], want) {
		t.Errorf("Allocate() returned the port offsets %v, want %v", offsets[:4], want)
	}
	if offsets[4]%soloBlockSize != soloBlockSize-1 {
		t.Errorf("Allocate() with all blocks in use returned the offset %d, want the last port of a block", offsets[4])
	}
}

func TestReleaseEndedClosesOnlyTheSocketsOfEndedTasks(t *testing.T) {
	first := findFreePorts(t, 10)
	a, _, begin := newTestPortAllocator(t, first)
	defer a.releaseAllLocks()
	other, _, _ := newTestPortAllocator(t, first)
	defer other.releaseAllLocks()
	other.loadAndSweepClaims()
	ended, running := begin(0), begin(1)
	endedPort, runningPort := a.Allocate(ended, true), a.Allocate(running, true)
	if err := exec.WriteExit(filepath.Join(a.tasksDir, ended), exec.Exit{State: exec.Failed}); err != nil {
		t.Fatal(err)
	}
	a.ReleaseEnded()
	if _, held := a.claims[endedPort]; held {
		t.Errorf("port %d of the ended task is still reserved after ReleaseEnded(), want it released", endedPort)
	}
	if other.tryClaim(runningPort, "other") {
		t.Errorf("tryClaim(%d) by another agent succeeded, want the running task's port kept", runningPort)
	}
}
