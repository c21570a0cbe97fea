package save

import (
	"testing"

	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// TestStandbyTaskIgnoresCheckpointsInSharedWorkdir checks that a spare task that shares its gang's
// working directory stores no checkpoints.
func TestStandbyTaskIgnoresCheckpointsInSharedWorkdir(t *testing.T) {
	manager := newTestManager(t, taskenv.Site{TasksDir: t.TempDir()})
	for spareOf, wantSaver := range map[string]bool{"gang-1": false, "": true} {
		a := &pb.Assignment{Task: &pb.Task{Id: "j-1.e2.r0", JobId: "j-1", Epoch: 2}, Role: &pb.RoleSpec{Workdir: t.TempDir()}, SpareOf: spareOf,
			Checkpoint: &pb.CheckpointSpec{Path: "out"}, Resume: &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: "j-1", Epoch: 1, SavedMs: 1}}}
		saver := Start(t.Context(), manager, a, nil)
		saver.Stop()
		if (saver != nil) != wantSaver {
			t.Errorf("with SpareOf = %q, Start() returned a saver: %v, want %v", spareOf, saver != nil, wantSaver)
		}
	}
}
