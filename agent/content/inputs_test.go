package content

import (
	"context"
	"os"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	pb "llmos/proto/llmos/v1"
)

// TestJobIsNotBlamedWhenNodesStoringItsInputAreUnreachable checks that a staging failure is not the job's fault
// if the nodes that store the input are unreachable, but is the job's fault if no node stores the
// input.
func TestJobIsNotBlamedWhenNodesStoringItsInputAreUnreachable(t *testing.T) {
	for _, c := range []struct {
		name string
		from []*pb.CheckpointSource
		want starterror.FaultSource
	}{
		{"its node is silent", checkpointSources("n-b"), starterror.ContentPeers},
		{"nobody has it", nil, starterror.Job},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := newManagerHarness(t).manager
			at := time.Now()
			v.now = func() time.Time { at = at.Add(inputFetchTimeout + 1); return at }
			a := &pb.Assignment{Task: &pb.Task{Id: "t-1.e1.r0"}, Role: &pb.RoleSpec{}, Inputs: []*pb.AssignedInput{{Name: "data", Path: "data",
				Content: &pb.Holding{Checkpoint: &pb.Checkpoint{ManifestSha256: make([]byte, 32)}, Sources: c.from}}}}
			if err := os.MkdirAll(v.site.TaskDir(a.Task.Id), 0o755); err != nil {
				t.Fatal(err)
			}
			_, err := v.StageInputs(context.Background(), a, &exec.Spec{})
			if err == nil || starterror.Classify(err).Source != c.want {
				t.Errorf("StageInputs() returned %v with the error source %d, want source %d",
					err, starterror.Classify(err).Source, c.want)
			}
		})
	}
}
