package jobspec

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestRunsNeedSeparateCheckpointDirs(t *testing.T) {
	shared := func(runs, dir string) string {
		return fmt.Sprintf("checkpoint.path: runs %s would share the checkpoint directory %q, and resume from each other's checkpoints "+
			"(hint: use a path such as out/${LLMOS_JOB_ID} and save in $LLMOS_CHECKPOINT_DIR, or set code: upload)", runs, dir)
	}
	const accepted = "<nil>"
	array := &pb.ArraySpec{Indices: "0-2", Parameters: []*pb.SweepParameter{
		{Name: "lr", Values: []string{"1", "2", "1"}},
		{Name: "model", Values: []string{"a", "a/b", "c"}},
	}}
	for _, c := range []struct{ workdir, image, path, want string }{
		{"/w", "", "out", shared("0 and 1", "out")},
		{"/w", "", "out/${LLMOS_PARAM_LR}", shared("0 and 2", "out/1")},
		{"/w", "", "${LLMOS_PARAM_MODEL}", shared("0 and 1", "a")},
		{"/w", "", "${LLMOS_PARAM_LR}/${LLMOS_PARAM_MODEL}", accepted},
		{"/w", "", "/w/${LLMOS_JOB_ID}", accepted},
		{"/w", "", "", accepted},
		{"/w", "python", "out", accepted},
		{"", "", "out", accepted},
	} {
		spec := &pb.JobSpec{Array: array, Roles: []*pb.RoleSpec{{Workdir: c.workdir, Image: c.image}}, Checkpoint: &pb.CheckpointSpec{Path: c.path}}
		if got := fmt.Sprint(CheckSeparateCheckpointDirs(spec)); got != c.want {
			t.Errorf("case %+v: CheckSeparateCheckpointDirs() = %s", c, got)
		}
	}
}
