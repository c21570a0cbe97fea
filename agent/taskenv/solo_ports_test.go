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

// lonely returns a SoloPortAllocator for the ten ports that start at first. The again function
// simulates an agent restart, and begin creates a task.
func lonely(t *testing.T, first int) (a *SoloPortAllocator, again func() *SoloPortAllocator, begin func(n int) string) {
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

// close releases the allocator's port locks, as an agent's exit would.
func (a *SoloPortAllocator) close() {
	for _, g := range a.claims {
		if g.lockFD != 0 {
			_ = unix.Close(g.lockFD)
		}
	}
}

// freePorts finds n consecutive free ports below the ranges that Linux and other tests use.
func freePorts(t *testing.T, n int) (first int) {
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
	t.Fatalf("no %d ports in a row are free", n)
	return 0
}

// TestPortAllocatorForSingleTaskJobsSkipsPortsInUse allocates from ten ports. Two are in the range that the
// servers allocate, an unrelated program uses one, and another agent's task has one.
func TestPortAllocatorForSingleTaskJobsSkipsPortsInUse(t *testing.T) {
	first := freePorts(t, 10)
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first+3))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, again, begin := lonely(t, first)
	other, _, beginThere := lonely(t, first)
	defer other.close()
	taken := map[int]string{first + 3: "the program that listens", first + 8: "the ledger", first + 9: "the ledger"}
	take := func(a *SoloPortAllocator, id string) {
		t.Helper()
		port := a.Allocate(id, true)
		if port < first || port > first+9 || taken[port] != "" {
			t.Fatalf("%s gets port %d of %d to %d, which is of %s", id, port, first, first+9, taken[port])
		}
		taken[port] = id
	}
	take(other, beginThere(100))
	tasks := []string{begin(0), begin(1), begin(2)}
	for _, id := range tasks {
		take(a, id)
	}
	a.close()
	a = again() // The agent restarts. Its tasks are running but may not be listening yet.
	for n := range 3 {
		take(a, begin(10+n))
	}
	if port := a.Allocate(begin(20), true); port != 0 {
		t.Fatalf("all ports are taken, and a task gets %d, of %s", port, taken[port])
	}
	if err := exec.WriteExit(filepath.Join(a.tasksDir, tasks[1]), exec.Exit{State: exec.Failed}); err != nil {
		t.Fatal(err)
	}
	if port := a.Allocate(begin(21), true); taken[port] != tasks[1] {
		t.Errorf("%s has ended, and the next task gets port %d, of %s", tasks[1], port, taken[port])
	}
	a.close()
}

// TestSingleTaskJobsGetWholePortBlocks allocates from four blocks. An unrelated program listens in
// the second block.
func TestSingleTaskJobsGetWholePortBlocks(t *testing.T) {
	first := freePorts(t, 4*soloBlockSize)
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first+soloBlockSize+2))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, _, begin := lonely(t, first)
	defer a.close()
	a.maxPort, a.ledgerMin, a.ledgerMax = first+4*soloBlockSize-1, 0, 0
	var offsets []int
	for n := range 5 {
		offsets = append(offsets, a.Allocate(begin(n), true)-first)
	}
	slices.Sort(offsets[:3])
	if want := []int{0, 2 * soloBlockSize, 3 * soloBlockSize, soloBlockSize}; !slices.Equal(offsets[:4], want) {
		t.Errorf("got the offsets %v, want %v", offsets[:4], want)
	}
	if offsets[4]%soloBlockSize != soloBlockSize-1 {
		t.Errorf("all blocks are in use: got the offset %d, want the last port of a block", offsets[4])
	}
}

func TestReleaseEndedClosesOnlyTheSocketsOfEndedTasks(t *testing.T) {
	first := freePorts(t, 10)
	a, _, begin := lonely(t, first)
	defer a.close()
	other, _, _ := lonely(t, first)
	defer other.close()
	other.loadAndSweepClaims()
	ended, running := begin(0), begin(1)
	endedPort, runningPort := a.Allocate(ended, true), a.Allocate(running, true)
	if err := exec.WriteExit(filepath.Join(a.tasksDir, ended), exec.Exit{State: exec.Failed}); err != nil {
		t.Fatal(err)
	}
	a.ReleaseEnded()
	if _, held := a.claims[endedPort]; held {
		t.Errorf("port %d of the ended task is still reserved", endedPort)
	}
	if other.tryClaim(runningPort, "other") {
		t.Errorf("another agent reserved port %d of the running task", runningPort)
	}
}
