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
	if got, want := retainJobs(jobs, 0, 8), map[string]bool{"train": true, "sweep-1": false, "sweep-2": true}; !maps.Equal(got, want) {
		t.Errorf("retainJobs() = %v, want %v", got, want)
	}
}

// stateWithOldResults returns a state in which node n lacks the given space. The jobs a, b and c have finished a
// year ago, in that order. Jobs a and b have a checkpoint of 100 bytes on n, and job c has written files there.
func stateWithOldResults(t *testing.T, version uint32, missingBytes int64, config *pb.SchedulerConfig) *state.State {
	x := state.Begin(state.New(), 1, (365 * 24 * time.Hour).Milliseconds())
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: version})
	x.PutSchedulerConfig(config)
	node := &pb.Node{Id: "n", Name: "n", State: pb.NodeState_NODE_STATE_READY, LocalData: &pb.LocalData{MissingDiskBytes: missingBytes}}
	if f := x.PutNode(node); f != nil {
		t.Fatal(f)
	}
	for i, id := range []string{"a", "b", "c"} {
		j := &pb.Job{Id: id, Spec: &pb.JobSpec{Name: id}, SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal()}
		j.State = pb.JobState_JOB_STATE_PENDING
		x.PutJob(state.CopyJob(j))
		j.State = pb.JobState_JOB_STATE_CANCELLED
		j.FinishedMs = int64(i + 1)
		if f := x.PutJob(j); f != nil {
			t.Fatal(f)
		}
		if id != "c" {
			x.PutCheckpoint(&pb.Checkpoint{JobId: id, SizeBytes: 100, NodeIds: []string{"n"}})
			continue
		}
		name := state.WrittenFilesArtifact(j, 0)
		x.PutArtifactVersion(&pb.ArtifactVersion{Artifact: name, Version: 1, JobId: id, KeepMs: 1, NodeIds: []string{"n"}})
		x.PutArtifact(&pb.Artifact{Name: name, Newest: 1})
	}
	return x.Commit()
}

func TestResultsExpireOnlyWithSettingOrOldStateVersion(t *testing.T) {
	for _, c := range []struct {
		version       uint32
		retentionMS   int64
		jobs, expired int
	}{{11, 0, 0, 0}, {11, 1000, 3, 0}, {10, 0, 3, 1}} {
		ctl := New(Config{}, stateWithOldResults(t, c.version, 0, &pb.SchedulerConfig{CheckpointRetentionMs: c.retentionMS}), 0)
		_, jobs, _ := ctl.findExpiredJobs()
		if versions := ctl.findExpiredVersions(); jobs != c.jobs || len(versions) != c.expired {
			t.Errorf("%+v: %d jobs and %d versions have expired", c, jobs, len(versions))
		}
		if lasting := ctl.lastingWrittenVersions(0); len(lasting) > 0 {
			t.Errorf("%+v: lastingWrittenVersions(0) = %v, want none", c, lasting)
		}
	}
}

func TestLowDiskDeletesOnlyEnoughOfTheOldestResults(t *testing.T) {
	const years = 1000 * 24 * time.Hour
	for _, c := range []struct {
		missing, retentionMS int64
		minAge               time.Duration
		want                 string
	}{{missing: 0}, {missing: 100, want: "a"}, {missing: 101, want: "ab"}, {missing: 999, want: "abc"},
		{missing: 999, minAge: years}, {missing: 999, retentionMS: years.Milliseconds()}} {
		st := stateWithOldResults(t, 11, c.missing, &pb.SchedulerConfig{CheckpointRetentionMs: c.retentionMS})
		got := ""
		for _, job := range New(Config{JobRetention: c.minAge}, st, 0).findLowDiskJobs() {
			got += job.JobId
		}
		if got != c.want {
			t.Errorf("%+v: findLowDiskJobs() selected %q", c, got)
		}
	}
}
