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
	"llmos/test/rig"
)

// trains is a shell script that simulates a training job. It resumes from its checkpoint, saves a
// checkpoint ten steps later each time the test requests one, and saves once more on SIGTERM.
const trains = `n=0; [ -n "$LLMOS_RESUME" ] && n=$(cat "$LLMOS_RESUME/n")
echo "rank $RANK began at $n, resumed from ${LLMOS_RESUME_STEP:-nothing}"
save() { mkdir ckpt/.new; echo $1 > ckpt/.new/n; head -c 100000 /dev/urandom > ckpt/.new/weights; mv ckpt/.new ckpt/step-$1; n=$1; }
trap 'save $((n+1)); exit 0' TERM
while [ ! -e "$END" ]; do [ -e "$END.save-$((n+10))" ] && save $((n+10)); sleep 0.05; done`

// training returns the spec of a job whose count ranks run the script trains.
func (d *desk) training(name string, count, gpus int32) *pb.JobSpec {
	spec := d.job(name, count, gpus)
	spec.Roles[0].Command = []string{"sh", "-c", trains}
	spec.Checkpoint = &pb.CheckpointSpec{Path: "ckpt", Keep: 3}
	return spec
}

// save makes the ranks of a training job save a checkpoint at the given training step. It waits
// until the checkpoint is usable and each rank's files are stored on the given number of nodes.
func (d *desk) save(name, id string, step int64, copies int) *pb.CheckpointView {
	d.t.Helper()
	if err := os.WriteFile(fmt.Sprintf("%s.save-%d", d.endFile(name), step), nil, 0o644); err != nil {
		d.t.Fatal(err)
	}
	return d.seeSaved(id, fmt.Sprintf("step %d with %d copies", step, copies), func(v *pb.CheckpointView) bool {
		return v.Step == step && v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD &&
			!slices.ContainsFunc(v.Ranks, func(c *pb.Checkpoint) bool { return len(c.NodeIds) < copies })
	})
}

// seeSaved waits until the job has a checkpoint that satisfies ok, and returns it.
func (d *desk) seeSaved(id, what string, ok func(*pb.CheckpointView) bool) *pb.CheckpointView {
	d.t.Helper()
	var list *pb.ListCheckpointsResponse
	at := -1
	if !eventually(func() bool {
		var err error
		if list, err = d.api().ListCheckpoints(d.ctx, &pb.ListCheckpointsRequest{JobId: id}); err != nil {
			d.t.Fatal(err)
		}
		at = slices.IndexFunc(list.Checkpoints, ok)
		return at >= 0
	}) {
		d.t.Fatalf("%s has no %s: %v\nevents: %v", id, what, list, d.view(id).Events)
	}
	return list.Checkpoints[at]
}

// began waits until a rank logs that its latest attempt started at the given training step.
func (d *desk) began(id string, rank, at int) {
	d.t.Helper()
	want := fmt.Sprintf("rank %d began at %d, resumed from %d\n", rank, at, at)
	if at == 0 {
		want = fmt.Sprintf("rank %d began at 0, resumed from nothing\n", rank)
	}
	last := said{}
	waitFor(d.t, want, func() bool {
		last = llmos(d.t, d.c, "logs", "--rank", fmt.Sprint(rank), id)
		return strings.Contains(last.out, want)
	})
}

func (d *desk) runsAgain(id string, epoch uint64) *pb.JobView {
	d.t.Helper()
	return d.see(id, fmt.Sprintf("running in attempt %d", epoch), func(v *pb.JobView) bool { return running(v) && v.Job.Epoch == epoch })
}

// TestResumeFromCheckpointAfterHostLoss permanently loses a host. The gang must resume from the
// checkpoint replica on another node. A second job then starts from the same checkpoint.
func TestResumeFromCheckpointAfterHostLoss(t *testing.T) {
	d := sit(t, 3, "1xH100-80GB")
	spec := d.training("train", 2, 1)
	spec.LostAfterMs = shortLostAfterMs
	spec.Checkpoint.Ranks = pb.CheckpointRanks_CHECKPOINT_RANKS_EACH // Require files from every rank, so that rank 0 alone cannot complete the first checkpoint.
	id := d.submit(spec)
	v := d.seeRunning(id)
	d.began(id, 0, 0)
	d.save("train", id, 10, 2)
	agentOf(d.c, v.Tasks[1].NodeId).KillHost()
	v = d.runsAgain(id, 2)
	d.began(id, 0, 10)
	d.began(id, 1, 10)
	if r := v.Attempt.GetResume(); r.GetEpoch() != 1 || r.GetStep() != 10 || !happened(v, "checkpoint.saved") {
		t.Errorf("attempt 2 goes on from %v; events %v", r, v.Events)
	}
	d.save("train", id, 20, 2)
	s := llmos(t, d.c, "checkpoints", "train")
	lines := strings.Split(strings.TrimSpace(s.out), "\n")
	if newest := strings.Join(strings.Fields(lines[1]), " "); s.code != 0 || len(lines) < 3 || !strings.HasPrefix(newest, "20 2 ") || !strings.Contains(newest, " 2/2 good ") {
		t.Errorf("llmos checkpoints: %d %s\n%s", s.code, s.err, s.out)
	}
	d.end("train")
	d.seeDone(id)
	if s := llmos(t, d.c, "run", "--resume", "train@11", "--name", "none", "--", "true"); s.code != 3 || !strings.Contains(s.err, "job train-1 has no usable checkpoint at step 11") {
		t.Errorf("a step that was never saved: %d %s", s.code, s.err)
	}
	s = llmos(t, d.c, "run", "--wait", "--resume", "train@10", "--name", "more", "--", "sh", "-c", `cat "$LLMOS_RESUME/n"; test $(stat -c %s "$LLMOS_RESUME/weights") = 100000`)
	if s.code != 0 {
		t.Errorf("a job from another's checkpoint: %d %s", s.code, s.err)
	}
	if s := llmos(t, d.c, "logs", "more"); strings.TrimSpace(s.out) != "10" {
		t.Errorf("it found %q", s.out)
	}
}

// storedContent returns the paths of a checkpoint's files in an agent's store.
func storedContent(t *testing.T, a *rig.Process, c *pb.Checkpoint) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(a.DataDir, "checkpoints", "objects", fmt.Sprintf("%x", c.Tree.GetOtherContent().GetManifestSha256()), "[0-9]*"))
	slices.SortFunc(files, func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) })
	files = files[:max(len(files)-1, 0)] // the last file is the index of the tree
	if err != nil || len(files) == 0 {
		t.Fatalf("node %s has no content of step %d: %v", a.Name, c.Step, err)
	}
	return files
}

// TestTruncatedCheckpointFallsBackToOlderOne truncates the only reachable replica of the latest
// checkpoint. The digest check must reject it, and the next attempt must resume from the previous
// checkpoint. The replica on the unreachable host stays valid.
func TestTruncatedCheckpointFallsBackToOlderOne(t *testing.T) {
	slow(t)
	d := sit(t, 2, "1xH100-80GB")
	spec := d.training("train", 1, 1)
	spec.LostAfterMs = shortLostAfterMs
	id := d.submit(spec)
	v := d.seeRunning(id)
	d.save("train", id, 10, 2)
	newest := d.save("train", id, 20, 2)
	victim := agentOf(d.c, v.Tasks[0].NodeId)
	for _, a := range d.c.Agents {
		if a != victim {
			files := storedContent(t, a, newest.Ranks[0])
			if err := os.Truncate(files[len(files)-1], 7); err != nil {
				t.Fatal(err)
			}
		}
	}
	victim.KillHost()
	v = d.runsAgain(id, 3)
	d.began(id, 0, 10)
	if !happened(v, "checkpoint.copy_lost", "step 20", "the copy is corrupt", "is 7 bytes long, expected 100000") || v.Job.RetriesLeft != v.Job.Spec.Retries {
		t.Errorf("events %v", v.Events)
	}
	// The third attempt may already have saved its own checkpoint at training step 20, which
	// replaces the corrupt checkpoint.
	list, err := d.api().ListCheckpoints(d.ctx, &pb.ListCheckpointsRequest{JobId: id})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range list.Checkpoints {
		if c.Step == 20 && c.Epoch == newest.Epoch && c.State != pb.CheckpointState_CHECKPOINT_STATE_UNREACHABLE {
			t.Errorf("the checkpoint is %s", c.State)
		}
	}
}

// TestCheckpointRejectsEscapingSymlink checks that a checkpoint with a symbolic link out of the
// working directory is rejected with an event and is not stored. The next valid checkpoint must be
// accepted.
func TestCheckpointRejectsEscapingSymlink(t *testing.T) {
	d := sit(t, 1, "1xH100-80GB")
	spec := d.training("train", 1, 1)
	spec.Roles[0].Command = []string{"sh", "-c", `mkdir ckpt/.a && ln -s /etc/passwd ckpt/.a/model && mv ckpt/.a ckpt/step-1
` + trains}
	id := d.submit(spec)
	d.see(id, "told of the link", func(v *pb.JobView) bool {
		return happened(v, "checkpoint.refused", "checkpoint step-1 of rank 0 was rejected: step-1/model is a symbolic link that points outside the working directory")
	})
	d.save("train", id, 10, 1)
	list, err := d.api().ListCheckpoints(d.ctx, &pb.ListCheckpointsRequest{JobId: id})
	if err != nil || len(list.Checkpoints) != 1 {
		t.Errorf("%v %v", list, err)
	}
	objects, err := os.ReadDir(filepath.Join(d.c.Agents[0].DataDir, "checkpoints", "objects"))
	if err != nil || len(objects) != 1 {
		t.Errorf("the store holds %v %v", objects, err)
	}
}

// TestPreemptedJobResumesFromCheckpoint checks that a job saves a checkpoint when it is preempted,
// and later resumes from it.
func TestPreemptedJobResumesFromCheckpoint(t *testing.T) {
	slow(t)
	d := sit(t, 2, "1xH100-80GB")
	d.configure(func(c *pb.SchedulerConfig) { c.MinRunMs = 1 })
	low := d.training("low", 2, 1)
	low.Priority = 25
	lowID := d.submit(low)
	d.seeRunning(lowID)
	d.began(lowID, 0, 0)
	d.began(lowID, 1, 0)
	urgent := d.submit(d.job("urgent", 1, 1))
	d.seeRunning(urgent)
	v := d.see(lowID, "waiting again", pending)
	if v.Job.SavedStep != 1 || v.Job.Preemptions != 1 || len(v.Job.SavingRanks) != 2 {
		t.Errorf("the preempted job: %v", v.Job)
	}
	d.end("urgent")
	d.seeDone(urgent)
	d.runsAgain(lowID, 2)
	d.began(lowID, 0, 1)
	d.began(lowID, 1, 1)
}

// TestTaskCanRegisterAnyPathAsCheckpoint checks that a task can register any path under its working
// directory as a checkpoint by printing an "@llmos checkpoint" line.
func TestTaskCanRegisterAnyPathAsCheckpoint(t *testing.T) {
	d := sit(t, 1, "1xH100-80GB")
	spec := d.job("train", 1, 1)
	spec.CheckpointEveryMs = 60_000
	spec.Roles[0].Command = []string{"sh", "-c", `echo weights > final.bin; echo "@llmos checkpoint step=1200 path=$PWD/final.bin"; ` + untilTold}
	id := d.submit(spec)
	v := d.seeSaved(id, "step 1200", func(v *pb.CheckpointView) bool { return v.Step == 1200 })
	if v.State != pb.CheckpointState_CHECKPOINT_STATE_GOOD || v.Ranks[0].Name != "final.bin" || v.SizeBytes != 8 {
		t.Errorf("%v", v)
	}
}
