package agent

import (
	"archive/zip"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// frameworkSaveScript defines the shell function save, which writes a checkpoint as a training
// framework would. The function copies the files named in $FILES, in order, from the directory
// $PARTS to the directory in its first argument. If the second argument is "cut", the script kills
// itself partway through the file $CUT.
const frameworkSaveScript = `save() { mkdir -p $1; for f in $FILES; do
  [ "$2 $f" = "cut $CUT" ] && { head -c 50 $PARTS/$f > $1/$f; kill -9 $$; }
  cat $PARTS/$f > $1/$f
done; }
`

// writeCheckpointFiles returns a directory with the named checkpoint files in their framework's
// format. PyTorch files are zip archives.
func writeCheckpointFiles(t *testing.T, names []string) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range names {
		f, err := os.Create(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasSuffix(name, ".json") {
			_, err = f.WriteString("{\n  \"epoch\": 1.0,\n  \"log_history\": [],\n  \"global_step\": 10\n}\n" + strings.Repeat(" ", 50))
		} else {
			w := zip.NewWriter(f)
			if _, err = w.Create("archive/data.pkl"); err == nil {
				err = w.Close()
			}
		}
		if err = errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestKillDuringSaveKeepsPreviousCheckpoint kills a task partway through each file of its second
// checkpoint. The first checkpoint must be stored and the second rejected with a reason. The next
// attempt must find only the first checkpoint where Hugging Face Trainer looks for it.
func TestKillDuringSaveKeepsPreviousCheckpoint(t *testing.T) {
	files := []string{"config.json", "model.safetensors", "training_args.bin", "optimizer.pt", "scheduler.pt", "rng_state.pth", "trainer_state.json"}
	dir := writeCheckpointFiles(t, files)
	for _, cut := range files {
		t.Run(cut, func(t *testing.T) {
			r, shared := newTestAgent(t, t.TempDir()), t.TempDir()
			a := shellTask("j-1.e1.r0", frameworkSaveScript+"save out/checkpoint-10; save out/checkpoint-20 cut")
			a.Role.Env = map[string]string{"FILES": strings.Join(files, " "), "PARTS": dir, "CUT": cut}
			a.Role.Workdir, a.Checkpoint = shared, &pb.CheckpointSpec{Path: "out"}
			r.assignTasks(a)
			var saved, refused *pb.Checkpoint
			wait.For(t, "a saved and a rejected checkpoint", func() bool {
				for _, report := range r.takeCheckpointReports(true) {
					if c := report.Checkpoint; c.Fault == "" {
						saved = c
					} else {
						refused = c
					}
				}
				return saved != nil && refused != nil
			})
			if saved.Step != 10 || saved.Name != "checkpoint-10" || int(saved.Files) != len(files) || refused.Name != "checkpoint-20" ||
				!strings.HasPrefix(refused.Fault, "the checkpoint is incomplete: ") && !strings.HasPrefix(refused.Fault, "the task exited before llmos could confirm") {
				t.Errorf("the agent saved %v and rejected %v, want all of checkpoint-10 saved and checkpoint-20 rejected as incomplete", saved, refused)
			}
			next := shellTask("j-1.e2.r0", `test "$(ls out)" = checkpoint-10 && grep -q global_step out/checkpoint-10/trainer_state.json`)
			next.Role.Workdir, next.Checkpoint, next.Resume = shared, a.Checkpoint, &pb.Holding{Checkpoint: saved}
			r.assignTasks(next)
			if end := r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED, pb.TaskState_TASK_STATE_FAILED); end.State != pb.TaskState_TASK_STATE_SUCCEEDED {
				left, err := os.ReadDir(filepath.Join(shared, "out"))
				t.Errorf("the next attempt found %v (error %v) and failed with %q, want it to find only checkpoint-10", left, err, end.Reason)
			}
		})
	}
}

// TestFrameworkFindsCheckpointStagedOnNewNode checks that the next attempt, on another node, finds
// the checkpoint where its framework expects it. The staged checkpoint must not be stored again as
// a save of the new attempt.
func TestFrameworkFindsCheckpointStagedOnNewNode(t *testing.T) {
	for _, c := range []struct {
		name, folder, finds string
		files               []string
	}{
		{"Trainer", "checkpoint-10", `test -f out/checkpoint-10/trainer_state.json`, []string{"model.safetensors", "training_args.bin", "trainer_state.json"}},
		{"Accelerate", "checkpoints/checkpoint_3", `test "$(ls out/checkpoints)" = checkpoint_3 && test -f out/checkpoint_3/random_states_0.pkl`,
			[]string{"model.safetensors", "optimizer.bin", "random_states_0.pkl"}},
		{"Lightning", "lightning_logs/version_0/checkpoints", `cmp out/last.ckpt out/epoch=1-step=10.ckpt`, []string{"epoch=1-step=10.ckpt"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newTestAgent(t, t.TempDir())
			a := shellTask("j-1.e1.r0", frameworkSaveScript+"save out/"+c.folder)
			a.Role.Env = map[string]string{"FILES": strings.Join(c.files, " "), "PARTS": writeCheckpointFiles(t, c.files)}
			a.Checkpoint = &pb.CheckpointSpec{Path: "out"}
			r.assignTasks(a)
			var saved []*pb.CheckpointReport
			wait.For(t, "the checkpoint", func() bool { saved = append(saved, r.takeCheckpointReports(true)...); return len(saved) > 0 })
			next := shellTask("j-1.e2.r0", c.finds+` && echo x > out/.y && mv out/.y out/step-99`)
			next.Checkpoint, next.Resume = a.Checkpoint, &pb.Holding{Checkpoint: saved[0].Checkpoint}
			r.assignTasks(next)
			saved = nil
			wait.For(t, "the next attempt's checkpoint", func() bool { saved = append(saved, r.takeCheckpointReports(true)...); return len(saved) > 0 })
			if len(saved) != 1 || saved[0].Checkpoint.Step != 99 {
				t.Errorf("the next attempt saved %v, want only step 99", saved)
			}
		})
	}
}

// TestOrdinaryWorkdirFilesAreNotCheckpoints uses the working directory as the checkpoint
// directory. An entry then counts as a checkpoint only if it is named like one or has a marker. A
// subdirectory that contains checkpoints is reported with a hint to configure it as the path.
func TestOrdinaryWorkdirFilesAreNotCheckpoints(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	files := []string{"training_args.bin", "trainer_state.json"}
	a := shellTask("j-1.e1.r0", frameworkSaveScript+`echo x > log.txt; echo x > .m; mv .m metrics.json; mkdir runs run-7; touch runs/events run-7/log
save checkpoint-10; for d in final run-8; do mkdir $d; touch $d/weights $d/.done; done; save out/checkpoint-20`)
	a.Role.Env = map[string]string{"FILES": strings.Join(files, " "), "PARTS": writeCheckpointFiles(t, files)}
	a.Checkpoint = &pb.CheckpointSpec{Path: "."}
	r.assignTasks(a)
	names := map[string]bool{}
	wait.For(t, "the task to succeed", func() bool {
		for m := r.outbox.TakeReports(); m != nil; m = r.outbox.TakeReports() {
			for _, report := range m.GetCheckpoints() {
				names[report.Checkpoint.Name+report.Checkpoint.Fault] = true
			}
			r.ackReports(m.GetSeq())
			for _, report := range m.GetReports() {
				if report.GetState() == pb.TaskState_TASK_STATE_SUCCEEDED {
					return true
				}
			}
		}
		return false
	})
	// A marker file makes the directory run-8 a checkpoint. The directory "final" is not stored,
	// because checkpoints with a training step in their name are preferred.
	if len(names) != 3 || !names["checkpoint-10"] || !names["run-8"] ||
		!names["outthe directory is not a checkpoint, but contains checkpoints; in the job file, set checkpoint: {path: out}"] {
		t.Errorf("reported checkpoints = %v, want checkpoint-10, run-8 and a hint for the directory out", names)
	}
}
