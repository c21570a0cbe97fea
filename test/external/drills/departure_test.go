package drills

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// preemptionPeriodEnv overrides the time between preemptions, such as 9s. The notice is a third of
// it.
const preemptionPeriodEnv = "LLMOS_TEST_DRILL_PERIOD"

// trainScript is one rank of a training job. The ranks advance in lockstep and save a shard of 8
// MiB every 20 steps. If any rank has received SIGTERM, all ranks save the current step and exit
// with code 0. Files in the shared directory take the place of a collective operation.
const trainScript = `
import hashlib, os, pathlib, signal, time

rank, world = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
epoch, shared = os.environ["LLMOS_EPOCH"], pathlib.Path(os.environ["DRILL_DIR"])
stopping = False

def on_sigterm(*_):
    global stopping
    stopping = True

def record(event):
    with open(shared / "history", "a") as f:
        f.write(f"{epoch} {rank} {event} {step}\n")

def shard():
    return hashlib.shake_128(f"{rank} {step}".encode()).digest(8 << 20)

def all_gather(word):
    mine = shared / f"{epoch}.{step}.{rank}"
    os.symlink(word, mine)
    paths = [shared / f"{epoch}.{step}.{r}" for r in range(world)]
    while not all(p.is_symlink() for p in paths):
        time.sleep(0.01)
    return [os.readlink(p) for p in paths]

signal.signal(signal.SIGTERM, on_sigterm)
step = 0
if resume := os.environ.get("LLMOS_RESUME"):
    step = int(pathlib.Path(resume, "step").read_text())
    assert pathlib.Path(resume, "shard").read_bytes() == shard()
record("resumed")
while True:
    time.sleep(0.2)
    step += 1
    words = all_gather("stop" if stopping else "finish" if (shared / "finish").exists() else "go")
    last = set(words) != {"go"}
    if last or step % 20 == 0:
        new = pathlib.Path(os.environ["LLMOS_CHECKPOINT_DIR"], ".new")
        new.mkdir()
        (new / "shard").write_bytes(shard())
        (new / "step").write_text(str(step))
        new.rename(new.with_name(f"step-{step}"))
        record("saved")
    if last:
        break
    print(f"@llmos step={step}", flush=True)
`

// rankHistory is the step from which a rank of an attempt resumed, and the last step that it saved.
type rankHistory struct{ resumed, saved int }

// readHistory returns what trainScript has recorded, by attempt and rank.
func readHistory(t *testing.T, dir string) map[[2]int]rankHistory {
	text, _ := os.ReadFile(filepath.Join(dir, "history"))
	all := map[[2]int]rankHistory{}
	for line := range strings.Lines(string(text)) {
		var key [2]int
		var event string
		var step int
		_, err := fmt.Sscan(line, &key[0], &key[1], &event, &step)
		mustSucceed(t, err)
		if event == "resumed" {
			all[key] = rankHistory{step, step}
		} else {
			all[key] = rankHistory{all[key].resumed, step}
		}
	}
	return all
}

// TestTrainingSurvivesSpotPreemptions runs a job of three ranks on four nodes for five minutes.
// Every minute, one of the job's nodes gets a notice of 20 seconds, is killed at the deadline and
// reboots. The job keeps one copy of each checkpoint in memory, so a shard that does not leave its
// node is lost.
func TestTrainingSurvivesSpotPreemptions(t *testing.T) {
	if os.Getenv(programsEnv) == "" || !rig.CanReboot() {
		t.Skip("make e2e-drills runs this test as root")
	}
	const ranks, preemptions, retries = 3, 5, 3
	period, err := time.ParseDuration(cmp.Or(os.Getenv(preemptionPeriodEnv), "1m"))
	mustSucceed(t, err)
	notice := (period / 3).Round(time.Second)
	c := startCluster(t, rig.Config{Servers: 1, Agents: ranks + 1, Devices: "1xH100-80GB"})
	api, err := c.Client()
	mustSucceed(t, err)
	defer api.Close()
	dir := c.SharedDir()
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "train.py"), []byte(trainScript), 0o644))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "job.yaml"), fmt.Appendf(nil, `name: train
count: %d
command: [python3, train.py]
workdir: %s
env: {DRILL_DIR: %[2]s}
resources: {gpus: 1, cpu: 100m}
retries: %d
grace: 5m
checkpoint: {ranks: each, copies: 1, memory: 30s, every: 1h}
`, ranks, dir, retries), 0o644))
	c.mustRunCLI("run", filepath.Join(dir, "job.yaml"))

	// runningJob waits until every rank of the latest attempt has loaded its checkpoint.
	runningJob := func() (view *pb.JobView) {
		wait.NoError(t, func() (err error) {
			if view, err = api.GetJob(c.Ctx, &pb.GetJobRequest{JobId: "train"}); err != nil {
				return err
			}
			history := readHistory(t, dir)
			for rank := range ranks {
				if _, ok := history[[2]int{int(view.Job.Epoch), rank}]; !ok || view.Job.State != pb.JobState_JOB_STATE_RUNNING {
					return fmt.Errorf("rank %d is not running yet, want every rank running; job reason: %s", rank, view.Job.Reason)
				}
			}
			return nil
		})
		return view
	}
	runningJob()
	start := time.Now()
	for i := range preemptions {
		mustSucceed(t, ctxtime.Sleep(c.Ctx, time.Until(start.Add(time.Duration(i)*period+period/2))))
		job := runningJob().Job
		task := fmt.Sprintf("%s.e%d.r%d", job.Id, job.Epoch, rand.N(ranks))
		host := c.Agents[slices.IndexFunc(c.Agents, func(p *rig.Process) bool { return p.HasTask(task) })]
		announced := time.Now()
		c.mustRunCLI("agent", "leave", "--data-dir", host.DataDir, "--deadline", notice.String())
		t.Logf("%s, which ran %s, handed over its data in %s", host.Name, task, time.Since(announced).Round(10*time.Millisecond))
		mustSucceed(t, ctxtime.Sleep(c.Ctx, time.Until(announced.Add(notice))))
		host.KillHost()
		mustSucceed(t, host.StartAfterReboot())
	}
	mustSucceed(t, ctxtime.Sleep(c.Ctx, time.Until(start.Add(preemptions*period))))
	runningJob()
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "finish"), nil, 0o644))
	c.mustRunCLI("wait", "train")

	view, err := api.GetJob(c.Ctx, &pb.GetJobRequest{JobId: "train"})
	mustSucceed(t, err)
	job, history := view.Job, readHistory(t, dir)
	if job.RetriesLeft != retries || job.Epoch != preemptions+1 {
		t.Errorf("the job took %d attempts and has %d retries left, want %d and %d", job.Epoch, job.RetriesLeft, preemptions+1, retries)
	}
	for epoch := 1; epoch <= int(job.Epoch); epoch++ {
		for rank := range ranks {
			if got, want := history[[2]int{epoch, rank}].resumed, history[[2]int{epoch - 1, rank}].saved; got != want {
				t.Errorf("rank %d of attempt %d resumed from step %d, want the last saved step %d", rank, epoch, got, want)
			}
		}
		h := history[[2]int{epoch, 0}]
		if t.Logf("attempt %d resumed from step %d and saved step %d", epoch, h.resumed, h.saved); h.saved == h.resumed {
			t.Errorf("attempt %d saved no new step, want at least one", epoch)
		}
	}
	t.Logf("%d preemptions in %s used %d retries", preemptions, time.Since(start).Round(time.Second), retries-job.RetriesLeft)
}
