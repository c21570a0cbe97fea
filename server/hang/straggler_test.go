package hang

import (
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// registerCheckpoint registers a checkpoint of rank 0 at the current training step.
func (g *simulatedJob) registerCheckpoint() {
	g.applyCommand(&pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: &pb.RegisterCheckpoint{NodeId: "n-0", Checkpoint: &pb.Checkpoint{
		JobId: "train-1", Epoch: g.epoch, Step: g.step, Name: "step", ManifestSha256: make([]byte, 32), SavedMs: g.now.Milliseconds()}}}})
}

// runWithSlowRank runs the gang for d with one slow rank. It returns the ID of the task whose node
// the job should leave, or "" if there is none.
func (g *simulatedJob) runWithSlowRank(d time.Duration, rank int) string {
	g.reportedStepTimes = [4]float64{1, 1, 1, 1}
	g.reportedStepTimes[rank] = 1.3
	g.advanceTime(d, 10)
	task, _ := g.detector.StragglerToEvict(g.epoch)
	return task
}

func (g *simulatedJob) explainedRemedy() string {
	return g.detector.Explain(g.log.State().Job("train-1")).GetRemedy()
}

func newJobWithSlowLimit(t *testing.T) *simulatedJob {
	return newSimulatedJobWithSpec(t, &pb.JobSpec{SlowAfterMs: (10 * time.Minute).Milliseconds()})
}

func TestJobLeavesSlowNodeAtNextCheckpoint(t *testing.T) {
	g := newJobWithSlowLimit(t)
	g.runWithSlowRank(8*time.Minute, 2)
	if g.registerCheckpoint(); g.runWithSlowRank(time.Minute, 2) != "" || !strings.Contains(g.explainedRemedy(), "after the slowdown has lasted 10m0s") {
		t.Fatalf("remedy after 9 slow minutes = %q, want the job to stay until the slowdown has lasted 10m0s", g.explainedRemedy())
	}
	if g.runWithSlowRank(time.Hour, 2) != "" || !strings.Contains(g.explainedRemedy(), "at its next checkpoint") {
		t.Fatalf("remedy without a recent checkpoint = %q, want the job to stay until its next checkpoint", g.explainedRemedy())
	}
	if g.registerCheckpoint(); g.runWithSlowRank(sampleInterval, 2) != g.taskID(2) {
		t.Errorf("the job stays after a checkpoint with remedy %q, want it to leave the node of rank 2", g.explainedRemedy())
	}
}

func TestJobIsMovedOnlyIfOptedInAndStragglerPersists(t *testing.T) {
	g := newSimulatedJob(t, 0)
	g.runWithSlowRank(time.Hour, 2)
	if g.registerCheckpoint(); g.runWithSlowRank(time.Minute, 2) != "" {
		t.Error("the detector moves a job without SlowAfterMs, want the job to stay")
	}
	g = newJobWithSlowLimit(t)
	for _, rank := range []int{1, 2, 1, 2, 1, 2} {
		g.runWithSlowRank(4*time.Minute, rank)
		if g.registerCheckpoint(); g.runWithSlowRank(time.Minute, rank) != "" {
			t.Fatal("the detector moves a job whose ranks were only briefly slow, want the job to stay")
		}
	}
}

// TestSlowHostIsDetectedWhenSlowestRankAlternates makes the two ranks of one host take turns as the
// slowest rank.
func TestSlowHostIsDetectedWhenSlowestRankAlternates(t *testing.T) {
	g := newJobWithSlowLimit(t)
	g.reportTaskState(pb.TaskState_TASK_STATE_LOST)
	g.startAttempt("n-0", "n-0", "n-1", "n-1")
	for i := range 6 {
		g.runWithSlowRank(stragglerWindow, 2+i%2)
	}
	if !strings.Contains(g.explainedReason(), " on n-1 is slow") {
		t.Errorf("straggler reason = %q, want a slow rank on n-1", g.explainedReason())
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
		g := newJobWithSlowLimit(t)
		g.applyCommand(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Evictions: []*pb.Eviction{
			{JobId: "train-1", Epoch: 1, Kind: pb.EvictionKind_EVICTION_KIND_SLOW, TaskId: g.taskID(2)}}}}})
		g.reportTaskState(pb.TaskState_TASK_STATE_STOPPED)
		g.startAttempt(strings.Fields(c.nodes)...)
		g.runWithSlowRank(20*time.Minute, c.slow)
		if g.registerCheckpoint(); (g.runWithSlowRank(time.Minute, c.slow) != "") != c.leaves || !strings.Contains(g.explainedRemedy(), c.remedy) {
			t.Errorf("slow rank %d on nodes %s: remedy = %q, want %q and job moved = %v", c.slow, c.nodes, g.explainedRemedy(), c.remedy, c.leaves)
		}
	}
}
