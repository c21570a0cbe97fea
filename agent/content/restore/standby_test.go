package restore

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// TestStandbyTaskIgnoresCheckpointsInSharedWorkdir checks that a spare task that shares its gang's
// working directory does not clean up a checkpoint that is still being written.
func TestStandbyTaskIgnoresCheckpointsInSharedWorkdir(t *testing.T) {
	rs := newTestRestorer(t, taskenv.Site{TasksDir: t.TempDir()})
	for spareOf, stays := range map[string]bool{"gang-1": true, "": false} {
		shared := t.TempDir()
		writing := filepath.Join(shared, "out", "checkpoint-20")
		if err := os.MkdirAll(writing, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(writing, "model.safetensors"), []byte("half"), 0o644); err != nil {
			t.Fatal(err)
		}
		a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e2.r0", JobId: "j-1", Epoch: 2}, Role: &pb.RoleSpec{Workdir: shared}, SpareOf: spareOf,
			Checkpoint: &pb.CheckpointSpec{Path: "out"}, Resume: &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: "j-1", Epoch: 1, SavedMs: 1}}}
		rs.prepareCheckpointDir(t.Context(), a)
		if _, err := os.Stat(writing); (err == nil) != stays {
			t.Errorf("with SpareOf = %q, the partial checkpoint was kept: %v, want %v", spareOf, err == nil, stays)
		}
	}
}
