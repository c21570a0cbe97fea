package content

import (
	"os"
	"path/filepath"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestSaverSeesFirstRenameInNewDirectory(t *testing.T) {
	v, _ := newPeerWithCheckpoint(t, testCheckpointKey, "x")
	v.site.TasksDir = t.TempDir()
	workdir := t.TempDir()
	out := filepath.Join(workdir, "runs", "out")
	a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e1.r0", JobId: "j-1", Epoch: 1}, Role: &pb.RoleSpec{Workdir: workdir},
		Checkpoint: &pb.CheckpointSpec{Path: "runs/out"}}
	sv := v.newCheckpointSaver(t.Context(), a, v.WatchCheckpointDir(a))
	defer sv.close()
	failOnError(t, os.MkdirAll(sv.homeDir, 0o755))
	save := func(name string) {
		failOnError(t, os.MkdirAll(filepath.Join(out, "tmp"), 0o755))
		failOnError(t, os.Rename(filepath.Join(out, "tmp"), filepath.Join(out, name)))
		sv.openDirs()
		if sv.watcher.Renames()[name].IsZero() {
			t.Errorf("the saver missed the rename to %s", name)
		}
	}
	save("step-1")

	failOnError(t, os.RemoveAll(out))
	failOnError(t, os.Mkdir(out, 0o755))
	sv.openDirs()
	save("step-2")
}
