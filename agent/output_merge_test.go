package agent

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

func TestPartOfSharedDirHasNoHalfWrittenFile(t *testing.T) {
	shared := t.TempDir()
	r := newTestAgent(t, t.TempDir())
	early := shellTask("j-1.e1.r1", "until test -s out/late; do sleep 0.02; done")
	late := shellTask("j-1.e1.r2", "mkdir out; printf half >out/late; until test -e gate; do sleep 0.02; done; printf rest >>out/late")
	for i, a := range []*pb.Assignment{early, late} {
		a.Task.Rank = int32(i + 1)
		a.Task.Index = a.Task.Rank
		a.Role.Workdir = shared
		a.OutputParts = []*pb.OutputSpec{{Path: "out", Artifact: "part"}}
	}
	r.assignTasks(early, late)
	wait.For(t, "the end of rank 1", func() bool { e, _ := exec.ReadExit(r.site.TaskDir(early.Task.Id)); return e != nil })
	// A whole task runs meanwhile, so that rank 1 has the time to store its part too early.
	r.assignTasks(early, late, shellTask("k-1.e1.r0", "true"))
	r.waitForState("k-1.e1.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	if err := os.WriteFile(filepath.Join(shared, "gate"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the part of rank 2", func() bool {
		found := false
		for _, ref := range r.content.Store.Refs() {
			if want := int64(len("halfrest")); ref.Size != want {
				t.Fatalf("the part of rank %d has %d bytes, want %d", ref.Key.Rank, ref.Size, want)
			}
			found = found || ref.Key.Rank == 2
		}
		return found
	})
}
