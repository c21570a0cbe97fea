package serve

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// TestGRPOExampleLearnsThroughFailures runs deploy/jobs/grpo on three servers and three agents. It
// kills a rollout replica and then the leader, which stays down together with its gateway. It then
// stops the run and continues it.
func TestGRPOExampleLearnsThroughFailures(t *testing.T) {
	if os.Getenv("LLMOS_TEST_RL") == "" {
		t.Skip("make e2e-rl installs PyTorch and runs this test")
	}
	const (
		trainer, service = "grpo-1", "grpo-rollout-1"
		continued        = "grpo-2"
		continuedService = "grpo-rollout-2"
		steps            = 80
		window           = 5 // number of steps in the first and the last mean reward
		minRise          = 0.2
	)
	c := fixture.StartWithTimeout(t, rig.Config{Servers: 3, Agents: 3, NoSharedDir: true,
		ServerArgs: func(int) []string { return []string{"--gateway", fixture.FreeAddr(t)} }}, 14*time.Minute)
	submitGRPOExample(c)
	waitForStep := func(step int64) {
		t.Helper()
		c.WaitForJob(trainer, "a running trainer with a checkpoint", func(v *pb.JobView) bool {
			return v.GetJob().GetState() == pb.JobState_JOB_STATE_RUNNING && v.GetJob().GetSavedStep() >= step
		})
	}

	waitForStep(10)
	replica := c.WaitForJob(service+"_0", "its task", inState(pb.JobState_JOB_STATE_RUNNING))
	task := replica.Tasks[0].Id
	c.Must(c.Agents[slices.IndexFunc(c.Agents, func(a *rig.Process) bool { return a.HasTask(task) })].KillTask(task))
	t.Logf("killed the replica %s", replica.Job.Id)
	c.WaitForJob(replica.Job.Id, "its restart", func(v *pb.JobView) bool {
		return v.GetJob().GetEpoch() > replica.Job.Epoch && v.GetJob().GetReplica().GetReady()
	})

	waitForStep(25)
	leader, err := c.Leader(c.Ctx)
	c.Must(err)
	leader.Kill()
	step := c.WaitForJob(trainer, "an answer from a new leader", inState(pb.JobState_JOB_STATE_RUNNING)).Job.SavedStep
	t.Logf("killed the leader %s at step %d", leader.Name, step)

	waitForStep(step + window)
	c.MustRun("stop", trainer)
	stopped := c.WaitForJob(trainer, "its end", inState(pb.JobState_JOB_STATE_CANCELLED)).Job
	c.WaitForJob(service, "its end", inState(pb.JobState_JOB_STATE_CANCELLED))
	c.MustRun("run", "--continue", trainer)
	finished := c.WaitForJob(continued, "success", inState(pb.JobState_JOB_STATE_SUCCEEDED)).Job
	c.WaitForJob(continuedService, "its end", inState(pb.JobState_JOB_STATE_CANCELLED))
	if stopped.Epoch != 1 || finished.Epoch != 1 {
		t.Errorf("the trainers ended in attempts %d and %d, want 1 and 1", stopped.Epoch, finished.Epoch)
	}
	resumed := int(finished.Spec.Resume.GetStep())
	if resumed < int(stopped.SavedStep) || resumed > steps-window {
		t.Fatalf("the run continued from step %d, want a step from %d to %d", resumed, stopped.SavedStep, steps-window)
	}

	logBefore := c.MustRun("logs", trainer)
	logAfter := c.MustRun("logs", continued)
	t.Logf("the log before the stop:\n%s\nthe log after the stop:\n%s", logBefore, logAfter)
	before := onPolicyRewards(t, logBefore)
	after := onPolicyRewards(t, logAfter)
	// The stop can arrive between the last save and its progress line.
	if len(before) < resumed-1 || len(after) != steps-resumed {
		t.Fatalf("the trainers reported %d and %d steps, want at least %d and exactly %d", len(before), len(after), resumed-1, steps-resumed)
	}
	first := meanReward(before[:window])
	last := meanReward(after[len(after)-window:])
	t.Logf("the mean reward went from %.3f to %.3f", first, last)
	if last-first < minRise {
		t.Errorf("the mean reward rose by %.3f, want at least %.1f", last-first, minRise)
	}
}

// submitGRPOExample follows the instructions in the example's job file.
func submitGRPOExample(c *fixture.Cluster) {
	root, err := rig.Root()
	c.Must(err)
	example, base := filepath.Join(root, "deploy/jobs/grpo"), c.T.TempDir()
	makeModel := exec.CommandContext(c.Ctx, filepath.Join(root, "bin/frameworks/torch/bin/python"), filepath.Join(example, "make_model.py"), base)
	if out, err := makeModel.CombinedOutput(); err != nil {
		c.T.Fatalf("make_model.py failed: %v\n%s", err, out)
	}
	c.MustRun("data", "push", base, "grpo-base")
	c.MustRun("run", filepath.Join(example, "grpo.yaml"))
}

var grpoProgressLine = regexp.MustCompile(`@llmos step=(\d+) steps=\d+ reward=([0-9.]+) off_policy=(\d+)`)

// onPolicyRewards returns the reward of each step in the trainer's log. The test fails if a sample
// came from other weights than the trainer's.
func onPolicyRewards(t *testing.T, log string) (rewards []float64) {
	t.Helper()
	for _, m := range grpoProgressLine.FindAllStringSubmatch(log, -1) {
		reward, err := strconv.ParseFloat(m[2], 64)
		if err != nil {
			t.Fatal(err)
		}
		if m[3] != "0" {
			t.Errorf("step %s has %s samples from another version, want 0", m[1], m[3])
		}
		rewards = append(rewards, reward)
	}
	return rewards
}

func meanReward(rewards []float64) float64 {
	var sum float64
	for _, reward := range rewards {
		sum += reward
	}
	return sum / float64(len(rewards))
}
