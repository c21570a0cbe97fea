package controller

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestJobCleanupKeepsJobsWithRetainedCheckpoints(t *testing.T) {
	for retention, want := range map[time.Duration][]string{
		0:                {"plain-0", "plain-1", "plain-2"},
		time.Millisecond: {"single", "tune", "plain-0", "plain-1", "plain-2"},
	} {
		x := state.Begin(state.New(), 1, 1000)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 7})
		x.PutSchedulerConfig(&pb.SchedulerConfig{CheckpointRetentionMs: retention.Milliseconds()})
		finishedMS := int64(0)
		finish := func(id, parent string, count int32) {
			j := &pb.Job{Id: id, Parent: parent, Spec: &pb.JobSpec{Name: id}, SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal(), State: pb.JobState_JOB_STATE_PENDING}
			if count > 0 {
				j.Spec.Array = &pb.ArraySpec{Count: count}
			}
			x.PutJob(state.CopyJob(j))
			finishedMS++
			j.State, j.FinishedMs = pb.JobState_JOB_STATE_CANCELLED, finishedMS
			if f := x.PutJob(j); f != nil {
				t.Fatalf("PutJob() = %v, want no fault", f)
			}
		}
		finish("single", "", 0)
		finish("tune", "", 1)
		finish(state.ChildJobID("tune", 0), "tune", 0)
		x.PutCheckpoint(&pb.Checkpoint{JobId: "single"})
		x.PutCheckpoint(&pb.Checkpoint{JobId: state.ChildJobID("tune", 0)})
		for i := range 5 {
			finish(fmt.Sprint("plain-", i), "", 0)
		}
		finish("sweep", "", 100)
		st := x.Commit()
		before, _, deleted := New(Config{MaxRetainedJobs: 2}, st, 0).findExpiredJobs()
		for j := range st.FinishedJobs() {
			if j.FinishedMs < before {
				deleted = append(deleted, j.Id)
			}
		}
		if !slices.Equal(deleted, want) {
			t.Errorf("findExpiredJobs() with a retention of %s selected %v, want %v", retention, deleted, want)
		}
	}
}

func TestCheckpointsOfUserWithMostStorageAreEvictedFirst(t *testing.T) {
	sweep := &pb.JobSpec{Array: &pb.ArraySpec{Count: 4}}
	jobs := []*pb.Job{{Id: "train", User: "ann"}, {Id: "sweep-1", User: "bob", Spec: sweep}, {Id: "sweep-2", User: "bob", Spec: sweep}}
	if got, want := retainCheckpointedJobs(jobs, 0, 8), map[string]bool{"train": true, "sweep-1": false, "sweep-2": true}; !maps.Equal(got, want) {
		t.Errorf("retainCheckpointedJobs() = %v, want %v", got, want)
	}
}
