package content

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func TestUnavailableWheelsAreStagedAsAnEmptyDirectory(t *testing.T) {
	for name, sources := range map[string][]*pb.CheckpointSource{"unreachable node": checkpointSources("n-b"), "no node": nil} {
		t.Run(name, func(t *testing.T) {
			manager := newManagerHarness(t).manager
			content := &pb.Holding{Checkpoint: &pb.Checkpoint{ManifestSha256: make([]byte, 32)}, Sources: sources}
			a := &pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"}, Inputs: []*pb.AssignedInput{{Name: "wheels", Path: taskconventions.WheelsDir, Content: content}}}
			if err := manager.site.MakeTaskDir(a.Task.Id); err != nil {
				t.Fatal(err)
			}
			spec := &exec.Spec{}
			dir, err := manager.StageInputs(t.Context(), a, spec)
			if err != nil || len(spec.InputWarnings) != 1 {
				t.Fatalf("StageInputs() returned %v with the warnings %q, want no error and one warning", err, spec.InputWarnings)
			}
			if entries, err := os.ReadDir(filepath.Join(dir, taskconventions.WheelsDir)); err != nil || len(entries) > 0 {
				t.Errorf("the input has the entries %v (error %v), want an empty directory", entries, err)
			}
		})
	}
}
