package state

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestTaskDiskRequestIncludesSpaceForOutputs(t *testing.T) {
	const gib, each = 1 << 30, pb.OutputRanks_OUTPUT_RANKS_EACH
	for _, c := range []struct {
		what    string
		count   int32
		disk    int64
		outputs []*pb.OutputSpec
		want    int64
	}{
		{"nothing is said", 1, 0, nil, 0},
		{"private folders", 4, 3 * gib, nil, 3 * gib},
		{"a result of unknown size", 1, gib, []*pb.OutputSpec{{}}, gib + defaultOutputBytes},
		{"each leaves one", 4, 0, []*pb.OutputSpec{{Ranks: each, SizeBytes: gib}}, gib},
		{"the first of four leaves one", 4, 0, []*pb.OutputSpec{{SizeBytes: gib + 1}}, gib/4 + 1},
		{"two results", 2, 0, []*pb.OutputSpec{{Ranks: each, SizeBytes: gib}, {SizeBytes: gib}}, gib + gib/2},
	} {
		r := &pb.RoleSpec{Count: c.count, Resources: &pb.Resources{DiskBytes: c.disk}, Outputs: c.outputs}
		if got := TaskDiskBytes(r); got != c.want {
			t.Errorf("%s: TaskDiskBytes() = %d, want %d", c.what, got, c.want)
		}
	}
}
