package checkpoint

import (
	"archive/zip"
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

// torchSaveFile returns a file in the format of torch.save: a zip archive whose first entry is a
// pickle.
func torchSaveFile(t testing.TB, pickle string) string {
	t.Helper()
	var buf bytes.Buffer
	w := zip.NewWriter(&buf)
	for name, content := range map[string]string{"archive/data.pkl": pickle} {
		f, err := w.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Store})
		if err == nil {
			_, err = f.Write([]byte(content))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return buf.String()
}

// scanSingleEntry scans dir and returns its only entry.
func (t *taskFixture) scanSingleEntry(dir string) Entry {
	t.t.Helper()
	seen, err := ScanDir(t.root, dir, nil)
	if err != nil || len(seen) != 1 {
		t.t.Fatalf("ScanDir(%s) = %v, %v; want 1 entry", dir, seen, err)
	}
	return seen[0]
}

// evidenceOfKillAfter returns the evidence for a task that was killed a given time after the
// entry's last change.
func evidenceOfKillAfter(s Entry, d time.Duration) Evidence {
	return Evidence{Task: TaskInterrupted, Now: s.LastChange().Add(d)}
}

// TestFrameworkCheckpointIsStoredOnlyWhenComplete writes a checkpoint file by file, in each
// framework's layout, and simulates a kill during and after each file. The checkpoint must count as
// finished only once its last required file is complete.
func TestFrameworkCheckpointIsStoredOnlyWhenComplete(t *testing.T) {
	torch, state := torchSaveFile(t, "weights"), "{\n  \"best_metric\": null,\n  \"log_history\": [\n    {\n      \"step\": 10\n    }\n  ],\n  \"global_step\": 10\n}\n"
	for _, c := range []struct {
		name   string
		folder string
		step   int64
		files  []string
		after  time.Duration // how long the task keeps running after it writes the last file
	}{
		{"Trainer", "checkpoint-10", 10, []string{"config.json", "generation_config.json", "model.safetensors", "tokenizer.json", "training_args.bin",
			"optimizer.pt", "scheduler.pt", "rng_state.pth", "trainer_state.json"}, 0},
		{"Trainer, the model alone", "checkpoint-10", 10, []string{"config.json", "model.safetensors", "training_args.bin", "trainer_state.json"}, 0},
		{"Accelerate", "checkpoint_3", 3, []string{"model.safetensors", "optimizer.bin", "scheduler.bin", "sampler.bin", "random_states_0.pkl"}, shortSettleDelay},
		{"Accelerate, with an object of the script", "checkpoint_3", 3, []string{"model.safetensors", "optimizer.bin", "random_states_0.pkl", "custom_checkpoint_0.pkl"}, shortSettleDelay},
		{"Lightning, in shards", "epoch=0-step=7.ckpt", 7, []string{"__0_0.distcp", ".metadata", "meta.pt"}, 0},
		{"PyTorch, in shards", "checkpoint-7", 7, []string{"__0_0.distcp", "__1_0.distcp", ".metadata"}, shortSettleDelay},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := newTaskFixture(t)
			for i, name := range c.files {
				content := torch
				if strings.HasSuffix(name, ".json") {
					content = state
				}
				path := fmt.Sprintf("ckpt/%s/%s", c.folder, name)
				for _, size := range []int{0, 1, len(content) / 2, len(content) - 2} {
					k.writeFile(path, content[:size])
					if s := k.scanSingleEntry("ckpt"); IsFinished(s, evidenceOfKillAfter(s, 0)) || IsPartiallyWritten(s) != (c.folder[0] == 'c' || s.IncompleteReason != "") {
						t.Errorf("the entry after a kill at byte %d of %s is %+v, want it unfinished and recognized as partially written",
							size, name, s)
					}
				}
				k.writeFile(path, content)
				s, last := k.scanSingleEntry("ckpt"), i == len(c.files)-1
				if IsFinished(s, evidenceOfKillAfter(s, 0)) != (last && c.after == 0) {
					t.Errorf("IsFinished() after a kill following %s = %v, want the opposite (IncompleteReason %q)",
						name, IsFinished(s, evidenceOfKillAfter(s, 0)), s.IncompleteReason)
				}
				if last && (!IsFinished(s, evidenceOfKillAfter(s, c.after)) || IsPartiallyWritten(s) != (c.after > 0) || s.StepOrTime(time.Time{}) != c.step) {
					t.Errorf("the complete checkpoint is %+v, want it finished with step %d", s, c.step)
				}
			}
		})
	}
}

// TestCompletenessAndTrainingStepAreReadFromPyTorchFile checks that a truncated PyTorch file does
// not count as finished, and that the training step is read from a Lightning checkpoint's content.
func TestCompletenessAndTrainingStepAreReadFromPyTorchFile(t *testing.T) {
	lightning := func(step string) string {
		return torchSaveFile(t, "\x80\x02}q\x00(X\x05\x00\x00\x00epochq\x01K\x03X\x0b\x00\x00\x00global_stepq\x02"+step+"X\x19\x00\x00\x00pytorch-lightning_versionq\x03")
	}
	for _, c := range []struct {
		name, content string
		step          int64
	}{
		{"model-5.pt", torchSaveFile(t, "weights"), 5},
		{"last.ckpt", lightning("K\x28"), 40},
		{"last-v1.ckpt", lightning("M\xe8\x03"), 1000},
		{"epoch=3-val_loss=0.25.ckpt", lightning("J\xa0\x86\x01\x00"), 100_000},
		{"last.ckpt", torchSaveFile(t, "another's"), 77},
	} {
		k := newTaskFixture(t)
		for _, size := range []int{0, 3, len(c.content) / 2, len(c.content) - 1} {
			k.writeFile("ckpt/"+c.name, c.content[:size])
			if s := k.scanSingleEntry("ckpt"); IsFinished(s, evidenceOfKillAfter(s, time.Hour)) || s.IncompleteReason == "" {
				t.Errorf("%s truncated to %d of %d bytes counts as complete, want it unfinished with a reason",
					c.name, size, len(c.content))
			}
		}
		k.writeFile("ckpt/"+c.name, c.content)
		s := k.scanSingleEntry("ckpt")
		if step := s.StepOrTime(time.Unix(77, 0)); !IsFinished(s, evidenceOfKillAfter(s, 0)) || step != c.step {
			t.Errorf("%s has step %d, want a finished checkpoint with step %d: %+v", c.name, step, c.step, s)
		}
	}
}
