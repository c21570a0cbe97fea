package replication

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestRejectedContentReportIsMarkedUnknownUnlessObsolete(t *testing.T) {
	x := state.Begin(state.New(), 1, 1)
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 7, Generation: 2})
	x.PutJob(&pb.Job{Id: "train-1", Spec: &pb.JobSpec{Name: "train"}, SubmitIndex: 1, State: pb.JobState_JOB_STATE_PENDING})
	x.PutCheckpoint(&pb.Checkpoint{JobId: "train-1", Epoch: 2, Step: 10, WorldSize: 1})
	st := x.Commit()
	for _, c := range []struct {
		name    string
		content *pb.Checkpoint
		unknown bool
	}{
		{"pruned step", &pb.Checkpoint{JobId: "train-1", Epoch: 2, Step: 9}, false},
		{"later step of a replaced attempt", &pb.Checkpoint{JobId: "train-1", Epoch: 1, Step: 11}, true},
		{"job that the restore lost", &pb.Checkpoint{JobId: "late-1", Epoch: 1}, true},
		{"job that expired", &pb.Checkpoint{JobId: "old-2000001", Epoch: 2000001}, false},
		{"artifact version", &pb.Checkpoint{Artifact: "model", Epoch: 1}, true},
	} {
		c.content.ManifestSha256 = []byte{1}
		reports := []*pb.CheckpointReport{{Checkpoint: c.content}}
		if got := FindUnknownContent(state.NewContentIndex(st), reports, []*pb.Result{{Fault: &pb.Fault{}}}); (len(got) > 0) != c.unknown {
			t.Errorf("%s: FindUnknownContent() for a rejected report = %v; want the checkpoint listed as unknown content: %t", c.name, got, c.unknown)
		}
		if got := FindUnknownContent(state.NewContentIndex(st), reports, []*pb.Result{{}}); len(got) > 0 {
			t.Errorf("%s: FindUnknownContent() for an accepted report = %v, want none", c.name, got)
		}
	}
}
