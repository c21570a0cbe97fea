package restore

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// writeUnfinishedDir creates a checkpoint directory that has no evidence of being complete, and
// returns the time of its last change.
func writeUnfinishedDir(t *testing.T, workdir, name string) time.Time {
	t.Helper()
	root, err := os.OpenRoot(workdir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if err := errors.Join(root.MkdirAll(name, 0o755), root.WriteFile(name+"/config.json", []byte("{"), 0o644)); err != nil {
		t.Fatal(err)
	}
	entry, _ := checkpoint.ScanEntry(root, name, checkpoint.Fingerprint{})
	return entry.LastChange()
}

// File times can be as coarse as one second, so consecutive saves can have the same time.
func TestRetryMovesAsideOnlySavesThatFollowResumeCheckpoint(t *testing.T) {
	for _, c := range []struct {
		name, entry string
		lagMS       int64 // time from the resume checkpoint to the entry
		wantMoved   bool
	}{
		{"higher step, later time", "checkpoint-20", 1, true},
		{"higher step, same time", "checkpoint-20", 0, true},
		{"higher step, earlier time", "checkpoint-20", -1, false},
		{"lower step, later time", "checkpoint-5", 1, true},
		{"lower step, same time", "checkpoint-5", 0, false},
		{"resume checkpoint", "checkpoint-10", 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			workdir := t.TempDir()
			written := writeUnfinishedDir(t, workdir, "out/"+c.entry)
			resume := &pb.Checkpoint{JobId: "j-1", Epoch: 1, Name: "checkpoint-10", Step: 10, SavedMs: written.UnixMilli() - c.lagMS}
			newTestRestorer(t, taskenv.Site{TasksDir: t.TempDir()}).prepareCheckpointDir(t.Context(), &pb.Assignment{Task: &pb.Task{Id: "j-1.e2.r0", JobId: "j-1", Epoch: 2},
				Role: &pb.RoleSpec{Workdir: workdir}, Checkpoint: &pb.CheckpointSpec{Path: "out"}, Resume: &pb.Holding{Checkpoint: resume}})
			if _, err := os.Stat(filepath.Join(workdir, "out", c.entry)); (err != nil) != c.wantMoved {
				t.Errorf("stat %s: got error %v; want the entry moved: %v", c.entry, err, c.wantMoved)
			}
		})
	}
}

// The shim records the start time after the process has started, so a save can precede that time.
func TestRetryMovesAsideSaveThatPrecedesRecordedStartTime(t *testing.T) {
	site, workdir := taskenv.Site{TasksDir: t.TempDir()}, t.TempDir()
	const previousID = "j-1.e1.r0"
	if err := errors.Join(site.RecordExit(previousID, exec.Exit{StartedMS: time.Now().Add(time.Hour).UnixMilli()}),
		os.WriteFile(filepath.Join(site.TaskDir(previousID), "attempt.key"), nil, 0o400)); err != nil {
		t.Fatal(err)
	}
	writeUnfinishedDir(t, workdir, "out/checkpoint-10")
	newTestRestorer(t, site).prepareCheckpointDir(t.Context(), &pb.Assignment{Task: &pb.Task{Id: "j-1.e2.r0", JobId: "j-1", Epoch: 2},
		Role: &pb.RoleSpec{Workdir: workdir}, Checkpoint: &pb.CheckpointSpec{Path: "out"}})
	if _, err := os.Stat(filepath.Join(workdir, "out", ".checkpoint-10.incomplete")); err != nil {
		t.Errorf("Stat() of .checkpoint-10.incomplete returned %v, want the partial checkpoint moved there", err)
	}
}

// A retry renames partial checkpoints, which must not affect a neighbor's save in progress.
func TestTaskRetryDoesNotTouchOtherTasksCheckpoints(t *testing.T) {
	const neighborDir = "data/tasks/blue-1.e1.r0/work"
	host := t.TempDir()
	site := taskenv.Site{TasksDir: host + "/data/tasks", PrivatePaths: []string{host + "/data"}}
	a := &pb.Assignment{Task: &pb.Task{Id: "red-2.e1.r0", JobId: "red-2"}, Role: &pb.RoleSpec{Workdir: host}}
	partial := filepath.Join(host, neighborDir, "checkpoint-5")
	for _, dir := range []string{filepath.Dir(host), host} {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, dir := range []string{exec.HomeDir(site.TaskDir(a.Task.Id)), partial} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	a.Task.Epoch, a.Checkpoint, a.Resume = 2, &pb.CheckpointSpec{Path: neighborDir}, &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: "red-2", Epoch: 1}}
	newTestRestorer(t, site).prepareCheckpointDir(t.Context(), a)
	if _, err := os.Stat(partial); err != nil {
		t.Error(err)
	}
}
