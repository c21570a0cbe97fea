package save

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

func TestSaverSeesFirstRenameInNewDirectory(t *testing.T) {
	v := newTestManager(t, taskenv.Site{TasksDir: t.TempDir()})
	workdir := t.TempDir()
	out := filepath.Join(workdir, "runs", "out")
	a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0", JobId: "j-1", Epoch: 1}, Role: &pb.RoleSpec{Workdir: workdir},
		Checkpoint: &pb.CheckpointSpec{Path: "runs/out"}}
	sv := newSaver(t.Context(), v, a, WatchCheckpointDir(v, a))
	defer sv.Close()
	failOnError(t, os.MkdirAll(sv.homeDir, 0o755))
	save := func(name string) {
		failOnError(t, os.MkdirAll(filepath.Join(out, "tmp"), 0o755))
		waitForWatch(t, out)
		failOnError(t, os.Rename(filepath.Join(out, "tmp"), filepath.Join(out, name)))
		if sv.watcher.Renames()[name].IsZero() {
			t.Errorf("the saver missed the rename to %s", name)
		}
	}
	if _, err := os.Stat(out); err == nil {
		t.Error("the agent created the checkpoint directory, so a plain mkdir would fail")
	}
	save("step-1")

	failOnError(t, os.RemoveAll(out))
	save("step-2")
}

// waitForWatch waits until this process has an inotify watch for dir.
func waitForWatch(t *testing.T, dir string) {
	var stat syscall.Stat_t
	failOnError(t, syscall.Stat(dir, &stat))
	hasWatch := func(file string) bool {
		info, _ := os.ReadFile(file)
		return strings.Contains(string(info), fmt.Sprintf(" ino:%x ", stat.Ino))
	}
	wait.For(t, "the watch", func() bool {
		files, _ := filepath.Glob("/proc/self/fdinfo/*")
		return slices.ContainsFunc(files, hasWatch)
	})
}
