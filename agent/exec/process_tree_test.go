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

// bothWays runs f twice: with cgroups, if this machine has them, and without.
func bothWays(t *testing.T, f func(t *testing.T, d *Driver)) {
	t.Run("cgroups", func(t *testing.T) { f(t, testDriver(t)) })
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

// family is a shell script that starts two children that ignore SIGTERM. One of them is
// double-forked into its own session. Each process prints its PID.
const family = `
(setsid sh -c 'trap "" TERM; echo grandchild $$; while :; do sleep 300; done' &)
sh -c 'trap "" TERM; echo sibling $$; while :; do sleep 300; done' &
echo parent $$
`

// pids returns the PIDs that the family script has printed.
func pids(t *testing.T, dir string) []int {
	t.Helper()
	var out []int
	for _, name := range []string{"parent ", "sibling ", "grandchild "} {
		waitOutput(t, dir, name)
	}
	for line := range strings.Lines(output(t, dir)) {
		fields := strings.Fields(line)
		pid, err := strconv.Atoi(fields[len(fields)-1])
		if err != nil {
			t.Fatalf("line %q", line)
		}
		out = append(out, pid)
	}
	if len(out) != 3 {
		t.Fatalf("family of %d: %q", len(out), output(t, dir))
	}
	return out
}

func TestStopKillsWholeProcessTree(t *testing.T) {
	bothWays(t, func(t *testing.T, d *Driver) {
		dir := taskDir(t, d)
		spec := shell(dir, family+"wait")
		spec.GraceMS = 100
		h := start(t, d, dir, spec)
		all := pids(t, dir)
		h.Stop()
		if e := awaitExit(t, h); e.State != Stopped || e.Signal != int(unix.SIGTERM) {
			t.Fatalf("got %+v", e)
		}
		for _, pid := range all {
			waitGone(t, pid)
		}
	})
}

func TestLeftoverProcessesAreKilledAfterMainExits(t *testing.T) {
	bothWays(t, func(t *testing.T, d *Driver) {
		dir := taskDir(t, d)
		gate := fifo(t)
		h := start(t, d, dir, shell(dir, family+"read x < "+gate+"; exit 6"))
		all := pids(t, dir)
		open(t, gate)
		if e := awaitExit(t, h); e.State != Failed || e.Code != 6 || !e.LeftoverTree {
			t.Fatalf("got %+v", e)
		}
		for _, pid := range all {
			waitGone(t, pid)
		}
	})
}

func fifo(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "gate")
	if err := unix.Mkfifo(path, 0o666); err != nil {
		t.Fatal(err)
	}
	return path
}

func open(t *testing.T, gate string) {
	t.Helper()
	if err := os.WriteFile(gate, []byte("go\n"), 0); err != nil {
		t.Fatal(err)
	}
}

func TestTaskIsKilledAfterGracePeriod(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	spec := shell(dir, `trap "echo heard" TERM; echo up; while :; do sleep 0.05; done`)
	spec.GraceMS = 300
	h := start(t, d, dir, spec)
	waitOutput(t, dir, "up")
	h.Stop()
	if e := awaitExit(t, h); e.State != Stopped || e.Signal != int(unix.SIGKILL) || e.Code != 137 {
		t.Fatalf("got %+v", e)
	}
	if out := output(t, dir); !strings.Contains(out, "heard\n") {
		t.Fatalf("output %q", out)
	}
}

func TestStopSendsConfiguredSignal(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	spec := shell(dir, `trap "echo int; exit 0" INT; echo up; while :; do sleep 0.05; done`)
	spec.StopSignal = "SIGINT"
	h := start(t, d, dir, spec)
	waitOutput(t, dir, "up")
	h.Stop()
	if e := awaitExit(t, h); e.State != Stopped || e.Code != 0 || output(t, dir) != "up\nint\n" {
		t.Fatalf("got %+v, output %q", e, output(t, dir))
	}
}

func TestKillSkipsGracePeriod(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	spec := shell(dir, `trap "" TERM; echo up; while :; do sleep 300; done`)
	spec.GraceMS = 3_600_000
	h := start(t, d, dir, spec)
	waitOutput(t, dir, "up")
	h.Stop()
	h.Kill()
	if e := awaitExit(t, h); e.State != Stopped || e.Signal != int(unix.SIGKILL) {
		t.Fatalf("got %+v", e)
	}
}

func TestTaskSurvivesExecDriverRestart(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	gate := fifo(t)
	h := start(t, d, dir, shell(dir, "echo before; read x < "+gate+"; echo after; exit 9"))
	id := awaitStart(t, h)
	h.Detach()
	d.Close()
	again := testDriver(t)
	adopted, err := again.AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(adopted.Detach)
	if got := awaitStart(t, adopted); got != id {
		t.Fatalf("adopted %+v, started %+v", got, id)
	}
	open(t, gate)
	if e := awaitExit(t, adopted); e.Code != 9 || output(t, dir) != "before\nafter\n" {
		t.Fatalf("got %+v, output %q", e, output(t, dir))
	}
	// Adopt the task again, now that it has exited.
	ended, err := again.AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	if e := awaitExit(t, ended); e.Code != 9 {
		t.Fatalf("got %+v", e)
	}
}

// Once the shim has accepted a stop, the shim completes it even if the agent exits.
func TestShimCompletesStopWithoutAgent(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	gate := fifo(t)
	spec := shell(dir, `trap "read x < `+gate+`; exit 0" TERM; echo up; while :; do sleep 0.05; done`)
	h := start(t, d, dir, spec)
	waitOutput(t, dir, "up")
	h.Stop()
	h.Detach()
	d.Close()
	open(t, gate)
	again, err := testDriver(t).AdoptTask(context.Background(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(again.Detach)
	if e := awaitExit(t, again); e.State != Stopped || e.Code != 0 {
		t.Fatalf("got %+v", e)
	}
}

func TestShimDeathKillsTask(t *testing.T) {
	bothWays(t, func(t *testing.T, d *Driver) {
		for _, adopt := range []bool{false, true} {
			t.Run(fmt.Sprintf("adopted %v", adopt), func(t *testing.T) {
				dir := taskDir(t, d)
				h := start(t, d, dir, shell(dir, family+"wait"))
				all := pids(t, dir)
				awaitStart(t, h)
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
					t.Fatalf("got %v", err)
				}
				for _, pid := range all {
					waitGone(t, pid)
				}
			})
		}
	})
}

func TestShimSurvivesSignals(t *testing.T) {
	d := testDriver(t)
	dir := taskDir(t, d)
	gate := fifo(t)
	h := start(t, d, dir, shell(dir, "read x < "+gate+"; exit 2"))
	awaitStart(t, h)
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
		t.Fatalf("the shim's session is %d (%v), want its own, %d", sid, err, c.PID)
	}
	open(t, gate)
	if e := awaitExit(t, h); e.Code != 2 {
		t.Fatalf("got %+v", e)
	}
}

func TestTaskStartsAtMostOnce(t *testing.T) {
	d := testDriver(t)
	t.Run("voided before the start", func(t *testing.T) {
		dir := taskDir(t, d)
		if _, err := d.AdoptTask(context.Background(), dir); !errors.Is(err, ErrNotStarted) {
			t.Fatalf("got %v", err)
		}
		refused(t, d, dir)
		if out := output(t, dir); out != "" {
			t.Fatalf("it ran: %q", out)
		}
	})
	t.Run("started twice", func(t *testing.T) {
		dir := taskDir(t, d)
		awaitExit(t, start(t, d, dir, shell(dir, "echo ran")))
		h := start(t, d, dir, shell(dir, "echo ran"))
		awaitExit(t, h) // The second start only returns the exit record of the first start.
		if out := output(t, dir); out != "ran\n" {
			t.Fatalf("output %q", out)
		}
	})
}

func refused(t *testing.T, d *Driver, dir string) {
	t.Helper()
	h := start(t, d, dir, shell(dir, "echo ran"))
	for range h.Updates() {
	}
	if !errors.Is(h.Err(), ErrNotStarted) {
		t.Fatalf("got %v", h.Err())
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
		t.Error("this process is not recognised")
	}
	other := *mine
	other.StartTicks--
	if isProcessAlive(&other) {
		t.Error("a process that started at another time is taken for this one")
	}
	// The mismatched identity must not cause any process to be killed, including this test.
	if !killOrphanProcesses(t.TempDir(), &other, &cgroup.Group{}, testDeadline()) {
		t.Error("something is left of a task that never was")
	}
}
