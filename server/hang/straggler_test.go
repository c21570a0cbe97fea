package hang

import (
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// save registers a checkpoint of rank 0 at the current training step.
func (g *gang) save() {
	g.apply(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: "n-0", Checkpoint: &pb.Checkpoint{
		JobId: "train-1", Epoch: g.epoch, Step: g.step, Name: "step", ManifestSha256: make([]byte, 32), SavedMs: g.now.Milliseconds()}}}})
}

// slowFor runs the gang for d with one slow rank. It returns the ID of the task whose node the job
// should leave, or "" if there is none.
func (g *gang) slowFor(d time.Duration, rank int) string {
	g.told = [4]float64{1, 1, 1, 1}
	g.told[rank] = 1.3
	g.run(d, 10)
	task, _ := g.watch.StragglerToEvict(g.epoch)
	return task
}

func (g *gang) remedy() string { return g.watch.Explain(g.log.State().Job("train-1")).GetRemedy() }

func slowGang(t *testing.T) *gang {
	return newGangOf(t, &pb.JobSpec{SlowAfterMs: (10 * time.Minute).Milliseconds()})
}

func TestJobLeavesSlowNodeAtNextCheckpoint(t *testing.T) {
	g := slowGang(t)
	g.slowFor(8*time.Minute, 2)
	if g.save(); g.slowFor(time.Minute, 2) != "" || !strings.Contains(g.remedy(), "after the slowdown has lasted 10m0s") {
		t.Fatalf("it has no patience: %s", g.remedy())
	}
	if g.slowFor(time.Hour, 2) != "" || !strings.Contains(g.remedy(), "at its next checkpoint") {
		t.Fatalf("it would lose an hour of steps: %s", g.remedy())
	}
	if g.save(); g.slowFor(sampleInterval, 2) != g.taskID(2) {
		t.Errorf("it stays: %s", g.remedy())
	}
}

func TestJobIsMovedOnlyIfOptedInAndStragglerPersists(t *testing.T) {
	g := newGang(t, 0)
	g.slowFor(time.Hour, 2)
	if g.save(); g.slowFor(time.Minute, 2) != "" {
		t.Error("a job leaves that has not asked for it")
	}
	g = slowGang(t)
	for _, rank := range []int{1, 2, 1, 2, 1, 2} {
		g.slowFor(4*time.Minute, rank)
		if g.save(); g.slowFor(time.Minute, rank) != "" {
			t.Fatal("it leaves though nobody was slow for long")
		}
	}
}

// TestSlowHostIsDetectedWhenSlowestRankAlternates makes the two ranks of one host take turns as the
// slowest rank.
func TestSlowHostIsDetectedWhenSlowestRankAlternates(t *testing.T) {
	g := slowGang(t)
	g.report(pb.TaskState_TASK_STATE_LOST)
	g.begin("n-0", "n-0", "n-1", "n-1")
	for i := range 6 {
		g.slowFor(stragglerWindow, 2+i%2)
	}
	if !strings.Contains(g.why(), " on n-1 is slow") {
		t.Errorf("it says %q", g.why())
	}
}

// TestStragglerIsNotMovedAgainIfMovingDidNotHelp moves slow rank 2 off node n-2, and checks the
// detector's decision when a rank is slow again in the next attempt.
func TestStragglerIsNotMovedAgainIfMovingDidNotHelp(t *testing.T) {
	for _, c := range []struct {
		nodes  string
		slow   int
		leaves bool
		remedy string
	}{
		{"n-0 n-1 n-4 n-3", 2, false, "also slow on another node"},
		{"n-0 n-2 n-1 n-3", 1, false, "no other node was available"},
		{"n-0 n-1 n-4 n-3", 3, true, "will move off the slow node"},
	} {
		g := slowGang(t)
		g.apply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Evictions: []*pb.Eviction{
			{JobId: "train-1", Epoch: 1, Kind: pb.EvictionKind_EVICTION_KIND_SLOW, TaskId: g.taskID(2)}}}}})
		g.report(pb.TaskState_TASK_STATE_STOPPED)
		g.begin(strings.Fields(c.nodes)...)
		g.slowFor(20*time.Minute, c.slow)
		if g.save(); (g.slowFor(time.Minute, c.slow) != "") != c.leaves || !strings.Contains(g.remedy(), c.remedy) {
			t.Errorf("rank %d of %s: %s", c.slow, c.nodes, g.remedy())
		}
	}
}
