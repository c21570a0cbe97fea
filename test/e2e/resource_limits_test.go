package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	maxAgentMemory = 40 << 20
	// memorySampleInterval is far shorter than the time for which the Go runtime keeps freed memory.
	memorySampleInterval = 10 * time.Millisecond
)

// TestHostileTasksHitResourceLimits runs tasks that exhaust memory, processes or disk, log 1 GB, or
// ignore the stop signal. Each task must be confined to its request, report the limit that it hit,
// and leave nothing behind. The agent's own memory must stay under 40 MiB.
func TestHostileTasksHitResourceLimits(t *testing.T) {
	skipIfShort(t)
	if os.Geteuid() != 0 {
		t.Skip("enforcing limits with cgroups requires root")
	}
	c := startCluster(t, 1, 1, "none")
	agent := c.Agents[0]
	peakMemory := watchAnonymousMemory(t, agent)
	hostile := func(name, script string, change func(*pb.RoleSpec)) string {
		spec := c.newJobSpec(name, 1, 0)
		spec.Roles[0].Command[2] = script
		spec.Roles[0].Resources.MemoryBytes = 64 << 20
		change(spec.Roles[0])
		return c.submit(spec)
	}
	keep := func(*pb.RoleSpec) {}
	ends := map[string]string{ // job ID to the platform-independent part of the failure reason
		hostile("memory", "tail /dev/zero", keep): "OOM killed: 64 MiB limit",
		hostile("bomb", "bomb() { bomb | bomb & bomb; }; bomb", func(r *pb.RoleSpec) { r.Resources.Pids = 64 }):                   "reached its limit of 64 processes and threads (",
		hostile("disk", "head -c 30000000 /dev/zero > big; sleep 600", func(r *pb.RoleSpec) { r.Resources.DiskBytes = 16 << 20 }): "exceeded its disk limit of 16 MiB",
	}
	loud := hostile("loud", "head -c 1000000000 /dev/zero; echo done", func(r *pb.RoleSpec) { r.LogMaxBytes = 1 << 20 })
	const deaf = `trap "" TERM HUP; `
	stubborn := hostile("stubborn", deaf+`(setsid sh -c '`+deaf+`echo ready; while :; do sleep 600; done' &); while :; do sleep 600; done`, func(r *pb.RoleSpec) { r.GraceMs = 100 })
	for id, why := range ends {
		v := c.WaitForJob(id, "the failure", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
		if task := v.Tasks[0]; !strings.HasPrefix(task.Reason, why) || !strings.Contains(v.Job.Reason, why) {
			t.Errorf("job %s: the task's reason is %q and the job's reason is %q, want %q in both", id, task.Reason, v.Job.Reason, why)
		}
		wantKind := pb.EndKind_END_KIND_TASK_FAILED
		if v.Job.Spec.Name == "memory" {
			wantKind = pb.EndKind_END_KIND_OUT_OF_MEMORY
		}
		if got := v.Job.EndReason.GetKind(); got != wantKind {
			t.Errorf("job %s: the kind of the end reason is %v, want %v", id, got, wantKind)
		}
	}
	c.WaitUntilReady(stubborn)
	if s := runCLI(t, c, "stop", stubborn); s.code != 0 {
		t.Errorf("llmos stop returned %v, want exit code 0", s)
	}
	c.WaitForJob(stubborn, "the cancellation", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_CANCELLED })
	c.WaitForJob(loud, "success", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED })
	peak := peakMemory()
	t.Logf("the agent's peak memory was %.1f MiB without its binary", float64(peak)/(1<<20))
	if peak > maxAgentMemory {
		t.Errorf("the agent's peak memory is %d MiB without its binary, want at most %d MiB", peak>>20, maxAgentMemory>>20)
	}
	waitForTaskCleanup(t, agent)
	logs := int64(0)
	files, err := filepath.Glob(filepath.Join(agent.DataDir, "tasks", loud+".*", "log", "*"))
	for _, f := range files {
		if info, err := os.Stat(f); err == nil {
			logs += info.Size()
		}
	}
	if err != nil || logs == 0 || logs > 2<<20 {
		t.Errorf("a log of 1 GB with a limit of 1 MiB uses %d bytes in %d files (error: %v), want 1 byte to 2 MiB", logs, len(files), err)
	}
}

// waitForTaskCleanup waits until no task process is left on the agent's host.
func waitForTaskCleanup(t *testing.T, agent *rig.Process) {
	t.Helper()
	wait.NoError(t, func() error {
		if left := taskProcesses(agent); len(left) > 0 {
			return fmt.Errorf("agent %s has the task processes %v after its tasks ended, want none", agent.Name, left)
		}
		return nil
	})
}

// taskProcesses lists the agent's child processes whose working directory is in a task directory.
func taskProcesses(agent *rig.Process) (left []string) {
	for _, pid := range agent.Children() {
		cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
		if err == nil && strings.HasPrefix(cwd, filepath.Join(agent.DataDir, "tasks")) {
			left = append(left, fmt.Sprintf("%d in %s", pid, cwd))
		}
	}
	return left
}

// watchAnonymousMemory samples the anonymous memory of a process. The returned function stops the
// sampling and returns the largest sample, in bytes.
//
// Linux records only the peak of all resident memory, which includes the pages of the binary. The
// kernel can drop those pages and an idle agent unmaps them, so their share of that peak is unknown.
func watchAnonymousMemory(t *testing.T, p *rig.Process) func() int64 {
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	pid := p.Pid()
	var peak int64
	go func() {
		tick := time.NewTicker(memorySampleInterval)
		defer tick.Stop()
		for {
			size, err := readAnonymousMemory(pid)
			peak = max(peak, size)
			if err != nil || ctx.Err() != nil {
				done <- err
				return
			}
			<-tick.C
		}
	}()
	return func() int64 {
		t.Helper()
		stop()
		if err := <-done; err != nil {
			t.Fatalf("read the memory of %s: %v", p.Name, err)
		}
		return peak
	}
}

// readAnonymousMemory returns the resident anonymous memory of a process, in bytes.
func readAnonymousMemory(pid int) (int64, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(data)) {
		if value, found := strings.CutPrefix(line, "RssAnon:"); found {
			kib, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(value), " kB"), 10, 64)
			return kib << 10, err
		}
	}
	return 0, fmt.Errorf("the process status has no field RssAnon: %s", data)
}
