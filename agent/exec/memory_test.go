package exec

import (
	"os"
	"strconv"
	"strings"
	"testing"
)

// A task without a memory limit that uses all of the node's available memory is killed entirely.
// Its main process would otherwise survive the OOM killer and exit successfully.
func TestTaskWithoutMemoryLimitGetsFallbackLimit(t *testing.T) {
	requireCgroupController(t, "memory", "memory.max")
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "for i in 1 2 3; do tail /dev/zero & done; wait; sleep 600; exit 0")
	spec.FallbackMemoryLimit = 64 << 20
	e := waitForTaskExit(t, mustStartTask(t, d, dir, spec))
	if want := "OOM killed: the task sets no memory limit, and used all 64 MiB available on node n1"; e.State != Failed || e.Reason != want {
		t.Errorf("the task ended with %+v, want a failure with the reason %q", e, want)
	}
	checkNoProcessesLeft(t, d, dir)
}

// When the host runs out of memory, the kernel must kill tasks without a limit first, then other
// tasks, and shims last.
func TestOOMKillerPrefersUnlimitedTasksOverShims(t *testing.T) {
	d := newTestDriver(t)
	score := func(pid int) int {
		data, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/oom_score_adj")
		if err != nil {
			t.Fatal(err)
		}
		n, err := strconv.Atoi(strings.TrimSpace(string(data)))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	var tasks []int
	for _, memory := range []int64{0, 64 << 20} {
		dir := newTaskDir(t, d)
		spec := shellSpec(dir, "sleep 600")
		spec.MemoryBytes = memory
		id := waitForTaskStart(t, mustStartTask(t, d, dir, spec))
		var c shimClaim
		if _, err := readJSON(dir, claimFile, &c); err != nil {
			t.Fatal(err)
		}
		if task, shim := score(id.PID), score(c.PID); shim >= task {
			t.Errorf("with a memory limit of %d, the OOM scores are %d for the task and %d for its shim; want the shim's lower",
				memory, task, shim)
		}
		tasks = append(tasks, score(id.PID))
	}
	if tasks[1] >= tasks[0] {
		t.Errorf("the OOM scores are %d with a memory limit and %d without, want the first lower", tasks[1], tasks[0])
	}
}
