package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// restartableRankProgram is a Python program that runs collective operations in a loop. It saves a
// checkpoint when the test requests one, and prints its PID in each attempt.
const restartableRankProgram = `
import itertools, os, time
import llmos, llmos.collective

@llmos.restartable
def train():
    step, path = llmos.resume_step(), llmos.resume_path()
    llmos.collective.barrier()
    print(f"rank {llmos.rank()} of attempt {llmos.epoch()} is process {os.getpid()} and begins from {path.read_text() if path else 'nothing'}")
    for turn in itertools.count():
        last = f"{os.environ['END']}.{llmos.epoch()}.{turn}"
        if llmos.rank() == 0 and os.path.exists(os.environ["END"]):
            open(last, "w").close()
        llmos.collective.barrier()
        if os.path.exists(last):
            return
        if llmos.rank() == 0 and os.path.exists(f"{os.environ['END']}.save-{step + 10}"):
            step += 10
            with llmos.saving(step) as path:
                path.write_text(f"step {step}")
        time.sleep(0.02)

train()
`

// newReplaceRankSpec returns the spec of a job that runs restartableRankProgram with one rank per
// node.
func (c *testCluster) newReplaceRankSpec(name string, count int32) *pb.JobSpec {
	python, err := exec.LookPath("python3")
	if err != nil {
		c.T.Skip("python3 is not installed")
	}
	source, err := sdkSourceDir()
	if err != nil {
		c.T.Fatal(err)
	}
	spec := c.newJobSpec(name, count, 1)
	role := spec.Roles[0]
	role.Command, role.Env["PYTHONPATH"], role.Env["PYTHONDONTWRITEBYTECODE"], role.Resources.MemoryBytes = []string{python, "-c", restartableRankProgram}, source, "1", 256<<20
	spec.Checkpoint, spec.OnFailure, spec.Retries = &pb.CheckpointSpec{Keep: 3, Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST}, pb.OnFailure_ON_FAILURE_REPLACE, 10
	return spec
}

// waitForRankPIDs waits until every rank of an attempt logs that it starts from the given
// checkpoint, and returns the PIDs by rank. The log of an attempt must not contain lines from
// another attempt.
func (c *testCluster) waitForRankPIDs(id string, epoch uint64, from string) (pids []string) {
	c.T.Helper()
	v := c.waitForAttempt(id, epoch)
	for rank := range v.Tasks {
		startLine := regexp.MustCompile(fmt.Sprintf(`rank %d of attempt %d is process (\d+) and begins from %s\n`, rank, epoch, from))
		log := ""
		wait.NoError(c.T, func() error {
			log = runCLI(c.T, c, "logs", "--attempt", fmt.Sprint(epoch), "--rank", fmt.Sprint(rank), id).stdout
			if !startLine.MatchString(log) {
				return fmt.Errorf("the log of rank %d is %q, want a match for %q\nevents: %v", rank, log, startLine, c.getJob(id).Events)
			}
			return nil
		})
		if n := strings.Count(log, " is process "); n != 1 {
			c.T.Fatalf("the log of rank %d in attempt %d has %d start lines, want 1:\n%s", rank, epoch, n, log)
		}
		pids = append(pids, startLine.FindStringSubmatch(log)[1])
	}
	return pids
}

// checkReplacedRanks fails the test unless exactly the ranks in want have a new PID.
func checkReplacedRanks(t *testing.T, before, after []string, want ...int) {
	t.Helper()
	var got []int
	for rank := range after {
		if !slices.Contains(before, after[rank]) {
			got = append(got, rank)
		} else if before[rank] != after[rank] {
			t.Errorf("process %s now runs rank %d, want its original rank", after[rank], rank)
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("ranks %v have new processes, want %v: %v were %v", got, want, after, before)
	}
}

// agentOfRank returns the agent and the ID of a rank's latest task.
func (c *testCluster) agentOfRank(id string, rank int) (*rig.Process, string) {
	c.T.Helper()
	task := c.getJob(id).Tasks[rank].Id
	at := slices.IndexFunc(c.Agents, func(a *rig.Process) bool { return a.HasTask(task) })
	if at < 0 {
		c.T.Fatalf("no agent has task %s, want one", task)
	}
	return c.Agents[at], task
}

func (c *testCluster) killRank(id string, rank int) {
	c.T.Helper()
	agent, task := c.agentOfRank(id, rank)
	if err := agent.KillTask(task); err != nil {
		c.T.Fatal(err)
	}
}

func (c *testCluster) waitForNoTaskProcesses() {
	c.T.Helper()
	wait.For(c.T, "all processes to end", func() bool { return len(c.TaskProcesses()) == 0 })
}

// TestReplacingRankKeepsOtherRanksRunning injects several kinds of failure into one rank. The other
// ranks must keep their processes and resume from the latest checkpoint.
func TestReplacingRankKeepsOtherRanksRunning(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 4, "1xH100-80GB")
	spec := c.newReplaceRankSpec("kept", 3)
	spec.LostAfterMs = shortLostAfterMs
	id := c.submit(spec)
	first := c.waitForRankPIDs(id, 1, "nothing")

	c.saveCheckpoint("kept", id, 10, 2)
	c.killRank(id, 1)
	second := c.waitForRankPIDs(id, 2, "step 10")
	checkReplacedRanks(t, first, second, 1)

	c.saveCheckpoint("kept", id, 20, 2)
	pausedHost, _ := c.agentOfRank(id, 0)
	if err := pausedHost.SignalHost(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	third := c.waitForRankPIDs(id, 3, "step 20")
	checkReplacedRanks(t, second, third, 0)
	pausedHost.KillHost()

	c.killRank(id, 2) // after an attempt without progress, every rank gets a new process
	checkReplacedRanks(t, third, c.waitForRankPIDs(id, 4, "step 20"), 0, 1, 2)

	c.saveCheckpoint("kept", id, 30, 2)
	c.killRank(id, 0)
	c.waitForRankPIDs(id, 5, "step 30")
	c.finishJob("kept")
	c.waitForSuccess(id)
	c.waitForNoTaskProcesses()
}

// TestProcessesKeptForReuseExitWhenJobEnds checks that processes kept for the next attempt exit
// when there will be no next attempt, and that another job can use their devices.
func TestProcessesKeptForReuseExitWhenJobEnds(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	spec := c.newReplaceRankSpec("last", 2)
	spec.Retries = 1
	id := c.submit(spec)
	c.waitForRankPIDs(id, 1, "nothing")
	c.killRank(id, 1)
	c.waitForRankPIDs(id, 2, "nothing")
	restarted, _ := c.agentOfRank(id, 0) // The restarted agent must adopt the process that is kept for the next attempt.
	restarted.Kill()
	if err := restarted.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	c.saveCheckpoint("last", id, 10, 1)
	c.waitForAttempt(id, 2)
	c.killRank(id, 1)
	c.WaitForJob(id, "the failure", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	c.waitForNoTaskProcesses()

	spec = c.newReplaceRankSpec("stranded", 2)
	spec.LostAfterMs = shortLostAfterMs
	id = c.submit(spec)
	c.waitForRankPIDs(id, 1, "nothing")
	lost, _ := c.agentOfRank(id, 1)
	lost.KillHost()
	c.waitForPendingReason(id)
	wait.For(t, "only the process of rank 0 to remain", func() bool { return len(c.TaskProcesses()) == 1 })
	mustRun(t, c, "stop", id)
	c.waitForNoTaskProcesses()
	checkJobRuns(t, c, "next")
}

// TestCrashedRankDoesNotChangeTrainingLoss checks that the charlm example reports the same training
// loss with and without the replacement of a failed rank.
func TestCrashedRankDoesNotChangeTrainingLoss(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "2xH100-80GB")
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	train := func(name string, ranks, gpus int32) (id string, losses func() []string) {
		spec, log := c.newJobSpec(name, ranks, gpus), filepath.Join(c.markerDir, name+".csv")
		spec.Roles[0].Command = []string{filepath.Join(c.Bin, "charlm"), "-corpus", filepath.Join(root, "docs"), "-steps", "100000000", "-batch", "64",
			"-lanes", "2", "-loss-log", log}
		spec.Roles[0].Resources.MemoryBytes, spec.OnFailure, spec.Retries = 256<<20, pb.OnFailure_ON_FAILURE_REPLACE, 1
		return c.submit(spec), func() []string { text, _ := os.ReadFile(log); return strings.Fields(string(text)) }
	}
	id, losses := train("broken", 2, 1)
	c.waitForRunning(id)
	wait.For(t, "three training steps", func() bool { return len(losses()) > 2 })
	before := c.TaskProcesses()
	c.killRank(id, 1)
	c.waitForAttempt(id, 2)
	done := len(losses())
	wait.For(t, "training steps after the restart", func() bool { return len(losses()) > done+3 })
	if kept := slices.DeleteFunc(c.TaskProcesses(), func(p string) bool { return !slices.Contains(before, p) }); len(kept) != 1 {
		t.Errorf("of the processes %v these were kept: %v, want rank 0", before, kept)
	}
	last := ""
	wait.For(t, "a tenth step", func() bool { // Every run reports its loss at every tenth training step.
		all := losses()
		if at := slices.IndexFunc(all[done:len(all)-1], func(line string) bool { return strings.Contains(line, "0,") }); at >= 0 {
			last = all[done+at]
		}
		return last != ""
	})
	mustRun(t, c, "stop", id)
	_, unbroken := train("whole", 1, 0)
	step, _, _ := strings.Cut(last, ",")
	wait.For(t, "step "+step+" without a failure", func() bool {
		all := unbroken()
		return len(all) > 0 && slices.ContainsFunc(all[:len(all)-1], func(line string) bool { return strings.HasPrefix(line, step+",") })
	})
	if !slices.Contains(unbroken(), last) {
		t.Errorf("the loss log has the step and loss %s after the failure, want an entry of the run without failures: %v", last, unbroken())
	}
}
