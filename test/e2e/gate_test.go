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
	"llmos/test/rig"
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
		t.Fatalf("%s has no shims", a.Name)
	}
}

// TestRanksStartOnlyWhenAllAreReady suspends the shim of one of two ranks. The other rank must not
// start, even after a leader change, and `llmos why` and `llmos ps` must name the rank that is not
// ready. Both ranks start once the shim resumes.
func TestRanksStartOnlyWhenAllAreReady(t *testing.T) {
	ctx, c := start(t, 3, 2, "1xH100-80GB")
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cl.Close() })
	d := &desk{t: t, ctx: ctx, c: c, cl: cl, dir: t.TempDir()}
	late := c.Agents[1]
	signalWarmShims(t, late, syscall.SIGSTOP)
	spec := d.job("pair", 2, 1)
	spec.Roles[0].Command = []string{"sh", "-c", `touch "$END.$RANK"; ` + untilTold}
	id := d.submit(spec)
	waits := func(v *pb.JobView) bool {
		return strings.HasPrefix(v.WaitingReason, "1 of 2 ranks are ready to start; waiting for rank ") && strings.HasSuffix(v.WaitingReason, " on "+late.Name)
	}
	v := d.see(id, "waiting for one rank", waits)
	leader, err := c.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	leader.Kill()
	d.see(id, "waiting for one rank under another leader", waits)
	if s := llmos(t, c, "why", "--server", c.ServerAddrs(), "pair"); s.code != 0 || !strings.Contains(s.out, v.WaitingReason) {
		t.Errorf("llmos why: %d %s%s", s.code, s.out, s.err)
	}
	if s := llmos(t, c, "ps", "--server", c.ServerAddrs()); s.code != 0 || !strings.Contains(s.out, "1 of 2 ranks are ready to start") {
		t.Errorf("llmos ps: %d %s%s", s.code, s.out, s.err)
	}
	if began, _ := filepath.Glob(d.endFile("pair") + ".*"); len(began) > 0 {
		t.Errorf("%v began alone", began)
	}
	signalWarmShims(t, late, syscall.SIGCONT)
	d.seeRunning(id)
	d.end("pair")
	if v := d.seeDone(id); v.Job.Epoch != 1 {
		t.Errorf("it took %d attempts", v.Job.Epoch)
	}
}

func TestNoRankStartsIfOneCommandIsMissing(t *testing.T) {
	d := sit(t, 2, "1xH100-80GB")
	spec := d.job("pair", 1, 1)
	spec.Roles[0].Command = []string{"touch", d.endFile("began")}
	bad := d.job("pair", 1, 1).Roles[0]
	bad.Name, bad.Command = "bad", []string{"pyhton", "train.py"}
	spec.Roles = append(spec.Roles, bad)
	id := d.submit(spec)
	v := d.see(id, "failed", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	if !strings.Contains(v.Job.Reason, `rank 1 exited with code 127 (command "pyhton" was not found`) {
		t.Errorf("the reason is %q", v.Job.Reason)
	}
	if _, err := os.Stat(d.endFile("began")); err == nil {
		t.Error("rank 0 began although rank 1 could not")
	}
	if i := slices.IndexFunc(v.Tasks, func(t *pb.Task) bool { return t.StartedMs > 0 }); i >= 0 {
		t.Errorf("rank %d counts as started", v.Tasks[i].Rank)
	}
}
