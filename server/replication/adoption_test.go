package replication

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// The backup lists step 1, which the nodes may have deleted since. Only the holder of rank 0 has
// reconnected, so any of the later steps may be the last complete one.
func TestRestoredClusterKeepsIncompleteStepsUntilResume(t *testing.T) {
	for _, paused := range []bool{true, false} {
		x := state.Begin(state.New(), 1, 1)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 8, Generation: 2, Paused: paused})
		spec := &pb.JobSpec{Name: "train", Checkpoint: &pb.CheckpointSpec{Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_EACH}}
		job := &pb.Job{Id: "train-1", Spec: spec, SubmitIndex: 1, State: pb.JobState_JOB_STATE_PENDING, SavingRanks: []int32{0, 1}}
		if f := x.PutJob(job); f != nil {
			t.Fatal(f)
		}
		for rank := range int32(2) {
			x.PutCheckpoint(&pb.Checkpoint{JobId: job.Id, Epoch: 1, Step: 1, Rank: rank, WorldSize: 2, NodeIds: []string{"n-0", "n-1"}})
		}
		for i := range int64(state.RetainedPartialSteps + 1) {
			x.PutCheckpoint(&pb.Checkpoint{JobId: job.Id, Epoch: 1, Step: 10 + i, WorldSize: 2, NodeIds: []string{"n-0"}})
		}
		st := x.Commit()
		input := &tierPlanInput{Job: job, Steps: st.SavedSteps(job.Id), ReplicaCount: 2}

		got := canPruneNow(st, input, []*pb.ResumePoint{{Epoch: 1, Step: 10}})
		if got == paused {
			t.Errorf("canPruneNow() with paused = %t returned %t, want %t", paused, got, !paused)
		}
	}
}
