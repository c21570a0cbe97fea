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
	"llmos/test/rig"
)

// keptRank is a Python program that runs collective operations in a loop. It saves a checkpoint
// when the test requests one, and prints its PID in each attempt.
const keptRank = `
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

// replacing returns the spec of a job that runs keptRank with one rank per node.
func (d *desk) replacing(name string, count int32) *pb.JobSpec {
	python, err := exec.LookPath("python3")
	if err != nil {
		d.t.Skip("there is no python3")
	}
	source, err := sdk()
	if err != nil {
		d.t.Fatal(err)
	}
	spec := d.job(name, count, 1)
	role := spec.Roles[0]
	role.Command, role.Env["PYTHONPATH"], role.Env["PYTHONDONTWRITEBYTECODE"], role.Resources.MemoryBytes = []string{python, "-c", keptRank}, source, "1", 256<<20
	spec.Checkpoint, spec.OnFailure, spec.Retries = &pb.CheckpointSpec{Keep: 3, Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST}, pb.OnFailure_ON_FAILURE_REPLACE, 10
	return spec
}

// processes waits until every rank of an attempt logs that it starts from the given checkpoint, and
// returns the PIDs by rank. The log of an attempt must not contain lines from another attempt.
func (d *desk) processes(id string, epoch uint64, from string) (pids []string) {
	d.t.Helper()
	v := d.runsAgain(id, epoch)
	for rank := range v.Tasks {
		said := regexp.MustCompile(fmt.Sprintf(`rank %d of attempt %d is process (\d+) and begins from %s\n`, rank, epoch, from))
		log := ""
		if !eventually(func() bool {
			log = llmos(d.t, d.c, "logs", "--attempt", fmt.Sprint(epoch), "--rank", fmt.Sprint(rank), id).out
			return said.MatchString(log)
		}) || strings.Count(log, " is process ") != 1 {
			d.t.Fatalf("rank %d does not say %q, and that alone:\n%s\nevents: %v", rank, said, log, d.view(id).Events)
		}
		pids = append(pids, said.FindStringSubmatch(log)[1])
	}
	return pids
}

// newRanks fails the test unless exactly the ranks in want have a new PID.
func newRanks(t *testing.T, before, after []string, want ...int) {
	t.Helper()
	var got []int
	for rank := range after {
		if !slices.Contains(before, after[rank]) {
			got = append(got, rank)
		} else if before[rank] != after[rank] {
			t.Errorf("process %s has become rank %d", after[rank], rank)
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("ranks %v have new processes, want %v: %v were %v", got, want, after, before)
	}
}

// host returns the agent and the ID of a rank's latest task.
func (d *desk) host(id string, rank int) (*rig.Process, string) {
	d.t.Helper()
	task := d.view(id).Tasks[rank].Id
	at := slices.IndexFunc(d.c.Agents, func(a *rig.Process) bool { return a.HasTask(task) })
	if at < 0 {
		d.t.Fatalf("no agent has task %s", task)
	}
	return d.c.Agents[at], task
}

func (d *desk) killRank(id string, rank int) {
	d.t.Helper()
	agent, task := d.host(id, rank)
	if err := agent.KillTask(task); err != nil {
		d.t.Fatal(err)
	}
}

func (d *desk) noProcessIsLeft() {
	d.t.Helper()
	waitFor(d.t, "all processes to end", func() bool { return len(d.c.TaskProcesses()) == 0 })
}

// TestReplacingRankKeepsOtherRanksRunning injects several kinds of failure into one rank. The other
// ranks must keep their processes and resume from the latest checkpoint.
func TestReplacingRankKeepsOtherRanksRunning(t *testing.T) {
	slow(t)
	d := sit(t, 4, "1xH100-80GB")
	spec := d.replacing("kept", 3)
	spec.LostAfterMs = shortLostAfterMs
	id := d.submit(spec)
	first := d.processes(id, 1, "nothing")

	d.save("kept", id, 10, 2)
	d.killRank(id, 1)
	second := d.processes(id, 2, "step 10")
	newRanks(t, first, second, 1)

	d.save("kept", id, 20, 2)
	silent, _ := d.host(id, 0)
	if err := silent.SignalHost(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	third := d.processes(id, 3, "step 20")
	newRanks(t, second, third, 0)
	silent.KillHost()

	d.killRank(id, 2) // after an attempt without progress, every rank gets a new process
	newRanks(t, third, d.processes(id, 4, "step 20"), 0, 1, 2)

	d.save("kept", id, 30, 2)
	d.killRank(id, 0)
	d.processes(id, 5, "step 30")
	d.end("kept")
	d.seeDone(id)
	d.noProcessIsLeft()
}

// TestProcessesKeptForReuseExitWhenJobEnds checks that processes kept for the next attempt exit when
// there will be no next attempt, and that another job can use their devices.
func TestProcessesKeptForReuseExitWhenJobEnds(t *testing.T) {
	slow(t)
	d := sit(t, 2, "1xH100-80GB")
	spec := d.replacing("last", 2)
	spec.Retries = 1
	id := d.submit(spec)
	d.processes(id, 1, "nothing")
	d.killRank(id, 1)
	d.processes(id, 2, "nothing")
	restarted, _ := d.host(id, 0) // The restarted agent must adopt the process that is kept for the next attempt.
	restarted.Kill()
	if err := restarted.Start(); err != nil {
		t.Fatal(err)
	}
	if err := d.c.WaitReady(d.ctx); err != nil {
		t.Fatal(err)
	}
	d.save("last", id, 10, 1)
	d.runsAgain(id, 2)
	d.killRank(id, 1)
	d.see(id, "failed", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_FAILED })
	d.noProcessIsLeft()

	spec = d.replacing("stranded", 2)
	spec.LostAfterMs = shortLostAfterMs
	id = d.submit(spec)
	d.processes(id, 1, "nothing")
	lost, _ := d.host(id, 1)
	lost.KillHost()
	d.seeWaiting(id)
	waitFor(t, "rank 0 alone to wait for another host", func() bool { return len(d.c.TaskProcesses()) == 1 })
	did(t, d.c, "stop", id)
	d.noProcessIsLeft()
	runsNext(t, d.c, "next")
}

// TestCrashedRankDoesNotChangeTrainingLoss checks that the charlm example reports the same training
// loss with and without the replacement of a failed rank.
func TestCrashedRankDoesNotChangeTrainingLoss(t *testing.T) {
	slow(t)
	d := sit(t, 1, "2xH100-80GB")
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	train := func(name string, ranks, gpus int32) (id string, losses func() []string) {
		spec, log := d.job(name, ranks, gpus), filepath.Join(d.dir, name+".csv")
		spec.Roles[0].Command = []string{filepath.Join(d.c.Bin, "charlm"), "-corpus", filepath.Join(root, "docs"), "-steps", "100000000", "-batch", "64",
			"-lanes", "2", "-loss-log", log}
		spec.Roles[0].Resources.MemoryBytes, spec.OnFailure, spec.Retries = 256<<20, pb.OnFailure_ON_FAILURE_REPLACE, 1
		return d.submit(spec), func() []string { text, _ := os.ReadFile(log); return strings.Fields(string(text)) }
	}
	id, losses := train("broken", 2, 1)
	d.seeRunning(id)
	waitFor(t, "some steps", func() bool { return len(losses()) > 2 })
	before := d.c.TaskProcesses()
	d.killRank(id, 1)
	d.runsAgain(id, 2)
	done := len(losses())
	waitFor(t, "more steps", func() bool { return len(losses()) > done+3 })
	if kept := slices.DeleteFunc(d.c.TaskProcesses(), func(p string) bool { return !slices.Contains(before, p) }); len(kept) != 1 {
		t.Errorf("of the processes %v these were kept: %v, want rank 0", before, kept)
	}
	last := ""
	waitFor(t, "a tenth step", func() bool { // Every run reports its loss at every tenth training step.
		all := losses()
		if at := slices.IndexFunc(all[done:len(all)-1], func(line string) bool { return strings.Contains(line, "0,") }); at >= 0 {
			last = all[done+at]
		}
		return last != ""
	})
	did(t, d.c, "stop", id)
	_, unbroken := train("whole", 1, 0)
	step, _, _ := strings.Cut(last, ",")
	waitFor(t, "step "+step+" without a failure", func() bool {
		all := unbroken()
		return len(all) > 0 && slices.ContainsFunc(all[:len(all)-1], func(line string) bool { return strings.HasPrefix(line, step+",") })
	})
	if !slices.Contains(unbroken(), last) {
		t.Errorf("step and loss are %s after the failure, and without it %v", last, unbroken())
	}
}
