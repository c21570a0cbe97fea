package exec

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/cgroup"
	"llmos/agent/exec/procfs"
)

// runWithAndWithoutCgroups runs f twice: with cgroups, if this machine has them, and without.
func runWithAndWithoutCgroups(t *testing.T, f func(t *testing.T, d *Driver)) {
	t.Run("cgroups", func(t *testing.T) { f(t, newTestDriver(t)) })
	t.Run("no cgroups", func(t *testing.T) {
		self, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		d := NewDriver(DriverConfig{Self: self, Args: []string{"shim"}, Log: slog.New(slog.DiscardHandler)})
		t.Cleanup(d.Close)
		f(t, d)
	})
}

// processTreeScript is a shell script that starts two children that ignore SIGTERM. One of them is
// double-forked into its own session. Each process prints its PID.
const processTreeScript = `
(setsid sh -c 'trap "" TERM; echo grandchild $$; while :; do sleep 300; done' &)
sh -c 'trap "" TERM; echo sibling $$; while :; do sleep 300; done' &
echo parent $$
`

// readPrintedPIDs returns the PIDs that the family script has printed.
func readPrintedPIDs(t *testing.T, dir string) []int {
	t.Helper()
	var out []int
	for _, name := range []string{"parent ", "sibling ", "grandchild "} {
		waitForLog(t, dir, name)
	}
	for line := range strings.Lines(readTaskLog(t, dir)) {
		fields := strings.Fields(line)
		pid, err := strconv.Atoi(fields[len(fields)-1])
		if err != nil {
			t.Fatalf("the task printed the line %q, want it to end in a PID", line)
		}
		out = append(out, pid)
	}
	if len(out) != 3 {
		t.Fatalf("the task printed %d PIDs, want 3: %q", len(out), readTaskLog(t, dir))
	}
	return out
}

func TestStopKillsWholeProcessTree(t *testing.T) {
	runWithAndWithoutCgroups(t, func(t *testing.T, d *Driver) {
		dir := newTaskDir(t, d)
		spec := shellSpec(dir, processTreeScript+"wait")
		spec.GraceMS = 100
		h := mustStartTask(t, d, dir, spec)
		all := readPrintedPIDs(t, dir)
		h.Stop()
		if e := waitForTaskExit(t, h); e.State != Stopped || e.Signal != int(unix.SIGTERM) {
			t.Fatalf("the task ended with %+v, want state Stopped by SIGTERM", e)
		}
		for _, pid := range all {
			waitForProcessExit(t, pid)
		}
	})
}

func TestLeftoverProcessesAreKilledAfterMainExits(t *testing.T) {
	runWithAndWithoutCgroups(t, func(t *testing.T, d *Driver) {
		dir := newTaskDir(t, d)
		gate := makeFIFO(t)
		h := mustStartTask(t, d, dir, shellSpec(dir, processTreeScript+"read x < "+gate+"; exit 6"))
		all := readPrintedPIDs(t, dir)
		unblockFIFO(t, gate)
		if e := waitForTaskExit(t, h); e.State != Failed || e.Code != 6 || !e.LeftoverTree {
			t.Fatalf("the task ended with %+v, want a failure with code 6 and LeftoverTree set", e)
		}
		for _, pid := range all {
			waitForProcessExit(t, pid)
		}
	})
}

func makeFIFO(t *testing.T) (fifoPath string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "gate")
	if err := unix.Mkfifo(path, 0o666); err != nil {
		t.Fatal(err)
	}
	return path
}

func unblockFIFO(t *testing.T, gate string) {
	t.Helper()
	if err := os.WriteFile(gate, []byte("go\n"), 0); err != nil {
		t.Fatal(err)
	}
}

func TestTaskIsKilledAfterGracePeriod(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, `trap "echo heard" TERM; echo up; while :; do sleep 0.05; done`)
	spec.GraceMS = 300
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up")
	h.Stop()
	if e := waitForTaskExit(t, h); e.State != Stopped || e.Signal != int(unix.SIGKILL) || e.Code != 137 {
		t.Fatalf("the task ended with %+v, want state Stopped by SIGKILL with code 137", e)
	}
	if out := readTaskLog(t, dir); !strings.Contains(out, "heard\n") {
		t.Fatalf("the task printed %q, want \"heard\" from its SIGTERM handler", out)
	}
}

func TestStopSendsConfiguredSignal(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, `trap "echo int; exit 0" INT; echo up; while :; do sleep 0.05; done`)
	spec.StopSignal = "SIGINT"
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up")
	h.Stop()
	if e := waitForTaskExit(t, h); e.State != Stopped || e.Code != 0 || readTaskLog(t, dir) != "up\nint\n" {
		t.Fatalf("the task ended with %+v and printed %q, want state Stopped, code 0 and \"up\nint\n\"", e, readTaskLog(t, dir))
	}
}

func TestKillSkipsGracePeriod(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, `trap "" TERM; echo up; while :; do sleep 300; done`)
	spec.GraceMS = 3_600_000
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up")
	h.Stop()
	h.Kill()
	if e := waitForTaskExit(t, h); e.State != Stopped || e.Signal != int(unix.SIGKILL) {
		t.Fatalf("the task ended with %+v, want state Stopped by SIGKILL", e)
	}
}

func TestTaskSurvivesExecDriverRestart(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	gate := makeFIFO(t)
	h := mustStartTask(t, d, dir, shellSpec(dir, "echo before; read x < "+gate+"; echo after; exit 9"))
	id := waitForTaskStart(t, h)
	h.Detach()
	d.Close()
	again := newTestDriver(t)
	adopted, err := again.AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(adopted.Detach)
	if got := waitForTaskStart(t, adopted); got != id {
		t.Fatalf("the adopted task has the identity %+v, want the original %+v", got, id)
	}
	unblockFIFO(t, gate)
	if e := waitForTaskExit(t, adopted); e.Code != 9 || readTaskLog(t, dir) != "before\nafter\n" {
		t.Fatalf("the adopted task ended with %+v and printed %q, want code 9 and \"before\nafter\n\"", e, readTaskLog(t, dir))
	}
	// Adopt the task again, now that it has exited.
	ended, err := again.AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	if e := waitForTaskExit(t, ended); e.Code != 9 {
		t.Fatalf("adopting the finished task returned the exit %+v, want code 9", e)
	}
}

// Once the shim has accepted a stop, the shim completes it even if the agent exits.
func TestShimCompletesStopWithoutAgent(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	gate := makeFIFO(t)
	spec := shellSpec(dir, `trap "read x < `+gate+`; exit 0" TERM; echo up; while :; do sleep 0.05; done`)
	h := mustStartTask(t, d, dir, spec)
	waitForLog(t, dir, "up")
	h.Stop()
	h.Detach()
	d.Close()
	unblockFIFO(t, gate)
	again, err := newTestDriver(t).AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(again.Detach)
	if e := waitForTaskExit(t, again); e.State != Stopped || e.Code != 0 {
		t.Fatalf("the task ended with %+v, want state Stopped with code 0", e)
	}
}

func TestShimDeathKillsTask(t *testing.T) {
	runWithAndWithoutCgroups(t, func(t *testing.T, d *Driver) {
		for _, adopt := range []bool{false, true} {
			t.Run(fmt.Sprintf("adopted %v", adopt), func(t *testing.T) {
				dir := newTaskDir(t, d)
				h := mustStartTask(t, d, dir, shellSpec(dir, processTreeScript+"wait"))
				all := readPrintedPIDs(t, dir)
				waitForTaskStart(t, h)
				var c shimClaim
				if _, err := readJSON(dir, claimFile, &c); err != nil {
					t.Fatal(err)
				}
				if adopt {
					h.Detach()
				}
				if err := unix.Kill(c.PID, unix.SIGKILL); err != nil {
					t.Fatal(err)
				}
				var err error
				if adopt {
					h, err = d.AdoptTask(context.Background(), dir)
				}
				if err == nil { // The shim may not have exited yet.
					for range h.Updates() {
					}
					err = h.Err()
				}
				if !errors.Is(err, ErrShimDied) {
					t.Fatalf("the task of a killed shim reported the error %v, want ErrShimDied", err)
				}
				for _, pid := range all {
					waitForProcessExit(t, pid)
				}
			})
		}
	})
}

func TestShimSurvivesSignals(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	gate := makeFIFO(t)
	h := mustStartTask(t, d, dir, shellSpec(dir, "read x < "+gate+"; exit 2"))
	waitForTaskStart(t, h)
	var c shimClaim
	if _, err := readJSON(dir, claimFile, &c); err != nil {
		t.Fatal(err)
	}
	for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGPIPE} {
		if err := unix.Kill(c.PID, sig); err != nil {
			t.Fatal(err)
		}
	}
	if sid, err := unix.Getsid(c.PID); err != nil || sid != c.PID {
		t.Fatalf("the shim's session ID is %d (error %v), want its own PID %d", sid, err, c.PID)
	}
	unblockFIFO(t, gate)
	if e := waitForTaskExit(t, h); e.Code != 2 {
		t.Fatalf("the task ended with %+v after its shim got signals, want its own exit code 2", e)
	}
}

func TestTaskStartsAtMostOnce(t *testing.T) {
	d := newTestDriver(t)
	t.Run("voided before the start", func(t *testing.T) {
		dir := newTaskDir(t, d)
		if _, err := d.AdoptTask(context.Background(), dir); !errors.Is(err, ErrNotStarted) {
			t.Fatalf("AdoptTask() returned %v, want ErrNotStarted", err)
		}
		checkStartIsRejected(t, d, dir)
		if out := readTaskLog(t, dir); out != "" {
			t.Fatalf("the task printed %q, want it never to run", out)
		}
	})
	t.Run("started twice", func(t *testing.T) {
		dir := newTaskDir(t, d)
		waitForTaskExit(t, mustStartTask(t, d, dir, shellSpec(dir, "echo ran")))
		h := mustStartTask(t, d, dir, shellSpec(dir, "echo ran"))
		waitForTaskExit(t, h) // The second start only returns the exit record of the first start.
		if out := readTaskLog(t, dir); out != "ran\n" {
			t.Fatalf("the task printed %q, want \"ran\n\" once", out)
		}
	})
}

func checkStartIsRejected(t *testing.T, d *Driver, dir string) {
	t.Helper()
	h := mustStartTask(t, d, dir, shellSpec(dir, "echo ran"))
	for range h.Updates() {
	}
	if !errors.Is(h.Err(), ErrNotStarted) {
		t.Fatalf("Handle.Err() = %v, want ErrNotStarted", h.Err())
	}
}

// A process that has reused the task's PID must not be mistaken for the task.
func TestTaskIdentityDetectsReusedPID(t *testing.T) {
	stat, err := procfs.ReadStat(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	mine := &TaskIdentity{PID: os.Getpid(), StartTicks: stat.StartTicks, BootID: procfs.BootID()}
	if !isProcessAlive(mine) {
		t.Error("isProcessAlive() = false for the test process, want true")
	}
	other := *mine
	other.StartTicks--
	if isProcessAlive(&other) {
		t.Error("isProcessAlive() = true for a PID with another start time, want false")
	}
	// The mismatched identity must not cause any process to be killed, including this test.
	if !killOrphanProcesses(t.TempDir(), &other, &cgroup.Group{}, 0, testDeadline()) {
		t.Error("killOrphanProcesses() = false for a task without processes, want true")
	}
}
