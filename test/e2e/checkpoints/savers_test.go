package checkpoints

import (
	"fmt"
	"testing"
)

// The scripts take 60 steps and save after every tenth step.
const (
	lastStep  = 60
	saveSteps = 10
)

// trainingScript describes a script in testdata.
type trainingScript struct {
	script string
	ranks  int
	victim int // rank that is killed inside a save, and that later loses its node
	// label returns the number under which llmos lists the save of a step. If label is nil, the
	// number is the step.
	label func(step int) int
}

func TestTrainerResumesWithBestCheckpointAndRandomStates(t *testing.T) {
	c := startCluster(t, 3)
	want, _ := c.compareWithUninterruptedRun(trainingScript{script: "train_trainer.py", ranks: 2})
	want.checkRankResultEquals(0, "best checkpoint", "out/checkpoint-10")
}

func TestLightningResumesWithBestCheckpoint(t *testing.T) {
	c := startCluster(t, 2)
	want, _ := c.compareWithUninterruptedRun(trainingScript{script: "train_lightning.py", ranks: 1})
	want.checkRankResultEquals(0, "best step", "10")
}

func TestAccelerateResumesWithAutomaticNaming(t *testing.T) {
	c := startCluster(t, 2)
	countFromZero := func(step int) int { return step/saveSteps - 1 }
	c.compareWithUninterruptedRun(trainingScript{script: "train_accelerate.py", ranks: 1, label: countFromZero})
}

func TestDistributedCheckpointResumesWithAnyRankCount(t *testing.T) {
	c := startCluster(t, 5)
	s := trainingScript{script: "train_dcp.py", ranks: 2, victim: 1}
	_, source := c.compareWithUninterruptedRun(s)
	saved := source.lastResult(0, "final weights")
	for _, ranks := range []int{1, 4} {
		s.ranks = ranks
		// The new job takes no steps, so its final weights are the weights that it loaded.
		resumed := c.newJob(fmt.Sprintf("resumed-by-%d", ranks), s)
		resumed.submitJob("checkpoint: {path: out}", "--resume", source.name)
		resumed.waitForSuccess()
		resumed.checkAttemptStartSteps(lastStep)
		for rank := range ranks {
			resumed.checkRankResultEquals(rank, "final weights", saved)
		}
	}
}

// compareWithUninterruptedRun runs the script once in a shared directory, and once with faults on
// nodes that share no files. It checks that both jobs report the same results, and returns the
// jobs.
func (c *testCluster) compareWithUninterruptedRun(s trainingScript) (uninterrupted, interrupted *trainingJob) {
	uninterrupted = c.newJob("uninterrupted", s)
	uninterrupted.submitJob("workdir: " + c.T.TempDir())
	uninterrupted.waitForSuccess()
	uninterrupted.checkAttemptStartSteps(0)

	interrupted = c.newJob("interrupted", s)
	interrupted.runWithFaults()
	interrupted.checkAttemptStartSteps(0, 20, 40)
	interrupted.checkLastStepOfEachAttempt(30, 45, lastStep)
	interrupted.checkResultsMatchReference(uninterrupted)
	return uninterrupted, interrupted
}

// runWithFaults kills the victim inside the save of step 30, and kills the victim's node at step
// 45. The script pauses after each earlier save until llmos has replicated that save, as the time
// between the saves of a real job allows.
func (j *trainingJob) runWithFaults() {
	j.kill = fmt.Sprintf("attempt=1 rank=%d step=30", j.victim)
	for _, step := range []int{15, 25, 35, 45} {
		j.pauseAtStep(step)
	}
	j.submitJob("checkpoint: {path: out}\nretries: 2\nlost_after: 10s")

	j.waitForSave(1, 10)
	j.resumeFromStep(15)
	j.waitForSave(1, 20)
	j.resumeFromStep(25)

	j.waitForSave(2, 30)
	j.resumeFromStep(35)
	j.waitForSave(2, 40)
	j.agentOfRank(j.victim).KillHost()
	j.resumeFromStep(45)
	j.waitForSuccess()
}
