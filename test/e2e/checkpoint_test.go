package e2e

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// trainingScript is a shell script that simulates a training job. It resumes from its checkpoint,
// saves a checkpoint ten steps later each time the test requests one, and saves once more on
// SIGTERM. It prints its first line after it has installed the signal handler.
const trainingScript = `n=0; [ -n "$LLMOS_RESUME" ] && n=$(cat "$LLMOS_RESUME/n")
save() { mkdir ckpt/.new; echo $1 > ckpt/.new/n; head -c 100000 /dev/urandom > ckpt/.new/weights; mv ckpt/.new ckpt/step-$1; n=$1; }
trap 'save $((n+1)); exit 0' TERM
echo "rank $RANK began at $n, resumed from ${LLMOS_RESUME_STEP:-nothing}"
while [ ! -e "$END" ]; do [ -e "$END.save-$((n+10))" ] && save $((n+10)); sleep 0.05; done`

// newTrainingSpec returns the spec of a job whose count ranks run trainingScript.
func (c *testCluster) newTrainingSpec(name string, count, gpus int32) *pb.JobSpec {
	spec := c.newJobSpec(name, count, gpus)
	spec.Roles[0].Command = []string{"sh", "-c", trainingScript}
	spec.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: 3}
	return spec
}

// saveCheckpoint makes the ranks of a training job save a checkpoint at the given training step. It
// waits until the checkpoint is usable and each rank's files are stored on the given number of
// nodes.
func (c *testCluster) saveCheckpoint(name, id string, step int64, copies int) *pb.CheckpointView {
	c.T.Helper()
	if err := os.WriteFile(fmt.Sprintf("%s.save-%d", c.endMarkerPath(name), step), nil, 0o644); err != nil {
		c.T.Fatal(err)
	}
	return c.waitForCheckpoint(id, fmt.Sprintf("step %d with %d copies", step, copies), func(v *pb.CheckpointView) bool {
		return v.Step == step && v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD &&
			!slices.ContainsFunc(v.Ranks, func(c *pb.Checkpoint) bool { return len(c.NodeIds) < copies })
	})
}

// waitForCheckpoint waits until the job has a checkpoint that satisfies ok, and returns it.
func (c *testCluster) waitForCheckpoint(id, what string, ok func(*pb.CheckpointView) bool) *pb.CheckpointView {
	c.T.Helper()
	var found *pb.CheckpointView
	wait.NoError(c.T, func() error {
		list, err := c.api().ListCheckpoints(c.Ctx, &pb.ListCheckpointsRequest{JobId: id})
		c.Must(err)
		i := slices.IndexFunc(list.Checkpoints, ok)
		if i < 0 {
			return fmt.Errorf("ListCheckpoints(%s) returned %v, want %s\nevents: %v", id, list, what, c.getJob(id).Events)
		}
		found = list.Checkpoints[i]
		return nil
	})
	return found
}

// waitForStartStep waits until a rank logs that its latest attempt started at the given training
// step.
func (c *testCluster) waitForStartStep(id string, rank, at int) {
	c.T.Helper()
	want := fmt.Sprintf("rank %d began at %d, resumed from %d\n", rank, at, at)
	if at == 0 {
		want = fmt.Sprintf("rank %d began at 0, resumed from nothing\n", rank)
	}
	c.WaitForStdout(want, "logs", "--rank", fmt.Sprint(rank), id)
}

func (c *testCluster) waitForAttempt(id string, epoch uint64) *pb.JobView {
	c.T.Helper()
	return c.WaitForJob(id, fmt.Sprintf("running attempt %d", epoch), func(v *pb.JobView) bool { return isRunning(v) && v.Job.Epoch == epoch })
}

// TestResumeFromCheckpointAfterHostLoss permanently loses a host. The gang must resume from the
// checkpoint replica on another node. A second job then starts from the same checkpoint.
func TestResumeFromCheckpointAfterHostLoss(t *testing.T) {
	c := startCluster(t, 1, 3, "1xH100-80GB")
	spec := c.newTrainingSpec("train", 2, 1)
	spec.LostAfterMs = shortLostAfterMs
	spec.Checkpoint.Ranks = pb.CheckpointRanks_CHECKPOINT_RANKS_EACH // Require files from every rank, so that rank 0 alone cannot complete the first checkpoint.
	id := c.submit(spec)
	v := c.waitForRunning(id)
	c.waitForStartStep(id, 0, 0)
	c.saveCheckpoint("train", id, 10, 2)
	agentOf(c, v.Tasks[1].NodeId).KillHost()
	v = c.waitForAttempt(id, 2)
	c.waitForStartStep(id, 0, 10)
	c.waitForStartStep(id, 1, 10)
	if r := v.Attempt.GetResume(); r.GetEpoch() != 1 || r.GetStep() != 10 || !hasEvent(v, "checkpoint.saved") {
		t.Errorf("attempt 2 resumed from %v, want step 10 of attempt 1 and a checkpoint.saved event; events: %v", r, v.Events)
	}
	c.saveCheckpoint("train", id, 20, 2)
	s := runCLI(t, c, "checkpoints", "train")
	lines := strings.Split(strings.TrimSpace(s.stdout), "\n")
	if newest := strings.Join(strings.Fields(lines[1]), " "); s.code != 0 || len(lines) < 3 || !strings.HasPrefix(newest, "20 2 ") || !strings.Contains(newest, " 2/2 good ") {
		t.Errorf("llmos checkpoints returned %v, want a good checkpoint at step 20 of attempt 2 in the first row", s)
	}
	c.finishJob("train")
	c.waitForSuccess(id)
	if s := runCLI(t, c, "run", "--resume", "train@11", "--name", "none", "--", "true"); s.code != 3 || !strings.Contains(s.stderr, "job train-1 has no usable checkpoint at step 11") {
		t.Errorf("llmos run --resume from a step that was never saved returned %v, want exit code 3 and \"no usable checkpoint\"", s)
	}
	s = runCLI(t, c, "run", "--wait", "--resume", "train@10", "--name", "more", "--", "sh", "-c", `cat "$LLMOS_RESUME/n"; test $(stat -c %s "$LLMOS_RESUME/weights") = 100000`)
	if s.code != 0 {
		t.Errorf("llmos run --resume from another job's checkpoint returned %v, want exit code 0", s)
	}
	if s := runCLI(t, c, "logs", "more"); strings.TrimSpace(s.stdout) != "10" {
		t.Errorf("the resumed job printed %q, want the saved step 10", s.stdout)
	}
}

// storedCheckpointFiles returns the paths of a checkpoint's files in an agent's store.
func storedCheckpointFiles(t *testing.T, a *rig.Process, c *pb.Checkpoint) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(a.DataDir, "checkpoints", "objects", fmt.Sprintf("%x", c.Tree.GetOtherContent().GetManifestSha256()), "[0-9]*"))
	slices.SortFunc(files, func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) })
	files = files[:max(len(files)-1, 0)] // the last file is the index of the tree
	if err != nil || len(files) == 0 {
		t.Fatalf("node %s stores no files of the checkpoint at step %d (error: %v), want at least one", a.Name, c.Step, err)
	}
	return files
}

// TestTruncatedCheckpointFallsBackToOlderOne truncates the only reachable replica of the latest
// checkpoint. The digest check must reject it, and the next attempt must resume from the previous
// checkpoint. The replica on the unreachable host stays valid.
func TestTruncatedCheckpointFallsBackToOlderOne(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	spec := c.newTrainingSpec("train", 1, 1)
	spec.LostAfterMs = shortLostAfterMs
	id := c.submit(spec)
	v := c.waitForRunning(id)
	c.saveCheckpoint("train", id, 10, 2)
	newest := c.saveCheckpoint("train", id, 20, 2)
	victim := agentOf(c, v.Tasks[0].NodeId)
	for _, a := range c.Agents {
		if a != victim {
			files := storedCheckpointFiles(t, a, newest.Ranks[0])
			if err := os.Truncate(files[len(files)-1], 7); err != nil {
				t.Fatal(err)
			}
		}
	}
	victim.KillHost()
	v = c.waitForAttempt(id, 3)
	c.waitForStartStep(id, 0, 10)
	if !hasEvent(v, "checkpoint.copy_lost", "step 20", "the copy is corrupt", "is 7 bytes long, expected 100000") || v.Job.RetriesLeft != v.Job.Spec.Retries {
		t.Errorf("the job has %d retries left and the events %v, want no used retry and a checkpoint.copy_lost event for step 20", v.Job.RetriesLeft, v.Events)
	}
	// The third attempt may already have saved its own checkpoint at training step 20, which
	// replaces the corrupt checkpoint.
	list, err := c.api().ListCheckpoints(c.Ctx, &pb.ListCheckpointsRequest{JobId: id})
	if err != nil {
		t.Fatal(err)
	}
	for _, saved := range list.Checkpoints {
		if saved.Step == 20 && saved.Epoch == newest.Epoch && saved.State != pb.CheckpointState_CHECKPOINT_STATE_UNREACHABLE {
			t.Errorf("the checkpoint at step 20 has the state %s, want CHECKPOINT_STATE_UNREACHABLE", saved.State)
		}
	}
}

// TestCheckpointDoesNotFollowEscapingSymlink checks that a save with a symbolic link out of the working
// directory is stored without the data of the link's target.
func TestCheckpointDoesNotFollowEscapingSymlink(t *testing.T) {
	c := startCluster(t, 1, 1, "1xH100-80GB")
	const targetBytes = 1 << 20
	target := filepath.Join(t.TempDir(), "data")
	if err := os.WriteFile(target, make([]byte, targetBytes), 0o644); err != nil {
		t.Fatal(err)
	}
	spec := c.newTrainingSpec("train", 1, 1)
	save := "mkdir ckpt/.a && echo 1 >ckpt/.a/model && ln -s " + target + " ckpt/.a/data && mv ckpt/.a ckpt/step-1\n"
	spec.Roles[0].Command = []string{"sh", "-c", save + trainingScript}
	id := c.submit(spec)
	c.saveCheckpoint("train", id, 10, 1)
	list, err := c.api().ListCheckpoints(c.Ctx, &pb.ListCheckpointsRequest{JobId: id})
	if err != nil || len(list.Checkpoints) != 2 {
		t.Fatalf("ListCheckpoints() returned %v, %v; want 2 checkpoints", list, err)
	}
	for _, saved := range list.Checkpoints {
		if size := saved.Ranks[0].SizeBytes; saved.Step == 1 && size >= targetBytes {
			t.Errorf("step 1 has %d bytes, want less than the %d of the link's target", size, targetBytes)
		}
	}
}

// TestPreemptedJobResumesFromCheckpoint checks that a job saves a checkpoint when it is preempted,
// and later resumes from it.
func TestPreemptedJobResumesFromCheckpoint(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 2, "1xH100-80GB")
	c.configureScheduler(func(cfg *pb.SchedulerConfig) { cfg.MinRunMs = 1 })
	low := c.newTrainingSpec("low", 2, 1)
	low.Priority = 25
	lowID := c.submit(low)
	c.waitForRunning(lowID)
	c.waitForStartStep(lowID, 0, 0)
	c.waitForStartStep(lowID, 1, 0)
	urgent := c.submit(c.newJobSpec("urgent", 1, 1))
	c.waitForRunning(urgent)
	v := c.WaitForJob(lowID, "the pending state", isPending)
	if v.Job.SavedStep != 1 || v.Job.Preemptions != 1 || len(v.Job.SavingRanks) != 2 {
		t.Errorf("the preempted job is %v, want saved step 1, 1 preemption and 2 saving ranks", v.Job)
	}
	c.finishJob("urgent")
	c.waitForSuccess(urgent)
	c.waitForAttempt(lowID, 2)
	c.waitForStartStep(lowID, 0, 1)
	c.waitForStartStep(lowID, 1, 1)
}

// TestTaskCanRegisterAnyPathAsCheckpoint checks that a task can register any path under its working
// directory as a checkpoint by printing an "@llmos checkpoint" line.
func TestTaskCanRegisterAnyPathAsCheckpoint(t *testing.T) {
	c := startCluster(t, 1, 1, "1xH100-80GB")
	spec := c.newJobSpec("train", 1, 1)
	spec.CheckpointEveryMs = 60_000
	spec.Roles[0].Command = []string{"sh", "-c", `echo weights > final.bin; echo "@llmos checkpoint step=1200 path=$PWD/final.bin"; ` + runUntilEndFile}
	id := c.submit(spec)
	v := c.waitForCheckpoint(id, "step 1200", func(v *pb.CheckpointView) bool { return v.Step == 1200 })
	if v.State != pb.CheckpointState_CHECKPOINT_STATE_GOOD || v.Ranks[0].Name != "final.bin" || v.SizeBytes != 8 {
		t.Errorf("ListCheckpoints() returned %v, want a good checkpoint of the 8-byte file final.bin", v)
	}
}
