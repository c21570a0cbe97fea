package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

// signalWarmShims sends sig to each of an agent's shims that is idle or whose task has not started
// yet.
func signalWarmShims(t *testing.T, a *rig.Process, sig syscall.Signal) {
	t.Helper()
	hit := 0
	for _, pid := range a.Children() {
		line, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline"))
		if err == nil && bytes.Contains(line, []byte("\x00shim\x00")) && syscall.Kill(pid, sig) == nil {
			hit++
		}
	}
	if hit == 0 {
		t.Fatalf("agent %s has no shim processes, want at least one", a.Name)
	}
}

// TestRanksStartOnlyWhenAllAreReady suspends the shim of one of two ranks. The other rank must not
// start, even after a leader change, and `llmos why` and `llmos ps` must name the rank that is not
// ready. Both ranks start once the shim resumes.
func TestRanksStartOnlyWhenAllAreReady(t *testing.T) {
	c := startCluster(t, 3, 2, "1xH100-80GB")
	late := c.Agents[1]
	signalWarmShims(t, late, syscall.SIGSTOP)
	spec := c.newJobSpec("pair", 2, 1)
	spec.Roles[0].Command = []string{"sh", "-c", `touch "$END.$RANK"; ` + runUntilEndFile}
	id := c.submit(spec)
	waits := func(v *pb.JobView) bool {
		return strings.HasPrefix(v.WaitingReason, "1 of 2 ranks are ready to start; waiting for rank ") && strings.HasSuffix(v.WaitingReason, " on "+late.Name)
	}
	v := c.WaitForJob(id, "a pending reason about one rank", waits)
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	leader.Kill()
	c.WaitForJob(id, "the same pending reason from a new leader", waits)
	if s := runCLI(t, c, "why", "--server", c.ServerAddrs(), "pair"); s.code != 0 || !strings.Contains(s.stdout, v.WaitingReason) {
		t.Errorf("llmos why returned %v, want the pending reason %q", s, v.WaitingReason)
	}
	if s := runCLI(t, c, "ps", "--server", c.ServerAddrs()); s.code != 0 || !strings.Contains(s.stdout, "1 of 2 ranks are ready to start") {
		t.Errorf("llmos ps returned %v, want \"1 of 2 ranks are ready to start\"", s)
	}
	if began, _ := filepath.Glob(c.endMarkerPath("pair") + ".*"); len(began) > 0 {
		t.Errorf("the files %v show that a rank started before the other rank was ready, want no started rank", began)
	}
	signalWarmShims(t, late, syscall.SIGCONT)
	c.waitForRunning(id)
	c.finishJob("pair")
	if v := c.waitForSuccess(id); v.Job.Epoch != 1 {
		t.Errorf("the job needed %d attempts, want 1", v.Job.Epoch)
	}
}

func TestNoRankStartsIfOneCommandIsMissing(t *testing.T) {
	c := startCluster(t, 1, 2, "1xH100-80GB")
	spec := c.newJobSpec("pair", 1, 1)
	spec.Roles[0].Command = []string{"touch", c.endMarkerPath("began")}
	bad := c.newJobSpec("pair", 1, 1).Roles[0]
	bad.Name, bad.Command = "bad", []string{"pyhton", "train.py"}
	spec.Roles = append(spec.Roles, bad)
	id := c.submit(spec)
	v := c.WaitForJob(id, "the failure", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	if !strings.Contains(v.Job.Reason, `rank 1 exited with code 127 (command "pyhton" was not found`) {
		t.Errorf("the job's reason is %q, want exit code 127 of rank 1 for the missing command", v.Job.Reason)
	}
	if _, err := os.Stat(c.endMarkerPath("began")); err == nil {
		t.Error("rank 0 started although the command of rank 1 is missing, want no started rank")
	}
	if i := slices.IndexFunc(v.Tasks, func(t *pb.Task) bool { return t.StartedMs > 0 }); i >= 0 {
		t.Errorf("rank %d has a start time, want none", v.Tasks[i].Rank)
	}
}
