package taskenv

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
)

func treeCheckpointAssignment(t *testing.T, id string) *pb.Assignment {
	t.Helper()
	a := shellTask(t, id, "true")
	a.Attempt.CheckpointTrees, a.Checkpoint = true, &pb.CheckpointSpec{Path: "out"}
	return a
}

func TestStableWorkdirDependsOnJobAndNode(t *testing.T) {
	const fixed = exec.StableWorkdir
	for _, c := range []struct {
		name          string
		canMount      bool
		change        func(*pb.Assignment)
		checkpointDir string // empty if the task has no stable working directory
		stablePath    bool
	}{
		{"process", true, func(*pb.Assignment) {}, fixed + "/out", true},
		{"whole directory", true, func(a *pb.Assignment) { a.Checkpoint.Path = "." }, fixed, true},
		{"no mount namespaces", false, func(*pb.Assignment) {}, "", false},
		{"no trees", true, func(a *pb.Assignment) { a.Attempt.CheckpointTrees = false }, "", false},
		{"workdir", true, func(a *pb.Assignment) { a.Role.Workdir = "/srv" }, "", true},
		{"memory", true, func(a *pb.Assignment) { a.Checkpoint.MemoryEveryMs = 1000 }, fixed + "/out", false},
		{"container", false, func(a *pb.Assignment) { a.Role.Image = "py" }, fixed + "/out", true},
		{"path in container", false, func(a *pb.Assignment) { a.Role.Image, a.Checkpoint.Path = "py", "/ckpt" }, fixed + "/checkpoints", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, a := Site{TasksDir: t.TempDir(), CanMountWorkdir: c.canMount}, treeCheckpointAssignment(t, firstAttemptTaskID)
			c.change(a)
			want, wantHostPath := "", fixed+"/out/step-1"
			if c.checkpointDir != "" {
				want, wantHostPath = fixed, s.Workdir(a)+"/out/step-1"
			}
			if got := s.StableWorkdir(a); got != want {
				t.Errorf("StableWorkdir() = %q, want %q", got, want)
			}
			if got := s.HasStableCheckpointPath(a); got != c.stablePath {
				t.Errorf("HasStableCheckpointPath() = %v, want %v", got, c.stablePath)
			}
			for name, want := range map[string]string{fixed + "/out/step-1": wantHostPath, fixed + "2/out": fixed + "2/out", fixed + "/../out": fixed + "/../out", "out": "out"} {
				if got := s.CheckpointHostPath(a, name); got != want {
					t.Errorf("CheckpointHostPath(%q) = %q, want %q", name, got, want)
				}
			}
			spec, err := s.Prepare(a, 1)
			if err != nil || spec.HasStableWorkdir != (want != "") {
				t.Fatalf("Prepare() has HasStableWorkdir = %v and error %v, want %v", spec.HasStableWorkdir, err, want != "")
			}
			if got := processsetup.Getenv(spec.Env, "LLMOS_CHECKPOINT_DIR"); want != "" && got != c.checkpointDir {
				t.Errorf("Prepare() sets LLMOS_CHECKPOINT_DIR = %q, want %q", got, c.checkpointDir)
			}
		})
	}
}

func TestInheritedProcessesKeepTheirWorkdir(t *testing.T) {
	for specJSON, want := range map[string]string{`{"stable_workdir":true}`: exec.StableWorkdir, `{}`: ""} {
		s := Site{TasksDir: t.TempDir(), ProcessDirs: &ProcessDirIndex{}, CanMountWorkdir: want == ""}
		old, next := treeCheckpointAssignment(t, firstAttemptTaskID), treeCheckpointAssignment(t, secondAttemptTaskID)
		old.Keep, next.Keep = true, true
		if _, err := s.Prepare(old, 1); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(s.TaskDir(firstAttemptTaskID), "spec.json"), []byte(specJSON), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := s.TransferProcessDir(firstAttemptTaskID, secondAttemptTaskID); err != nil {
			t.Fatal(err)
		}
		if got := s.StableWorkdir(next); got != want {
			t.Errorf("StableWorkdir() with spec %s = %q, want %q", specJSON, got, want)
		}
		wantDir := s.Workdir(next) + "/out"
		if want != "" {
			wantDir = want + "/out"
		}
		spec, err := s.PrepareInherited(next, 1)
		if got := processsetup.Getenv(spec.Env, "LLMOS_CHECKPOINT_DIR"); err != nil || got != wantDir {
			t.Errorf("PrepareInherited() with spec %s sets LLMOS_CHECKPOINT_DIR = %q with error %v, want %q", specJSON, got, err, wantDir)
		}
	}
}
