package controller

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// TestCleanupRemovesOldArrayJobsBeforeSingleJobs exceeds the limit on finished jobs with array
// members. Cleanup must remove older arrays, and keep both the earlier single jobs and the newest
// array, whatever its size.
func TestCleanupRemovesOldArrayJobsBeforeSingleJobs(t *testing.T) {
	for _, c := range []struct {
		name   string
		copies []int32 // size of each array job, oldest first
		arrays []string
		old    int
	}{
		{"all jobs fit", []int32{3, 3}, nil, 0},
		{"the oldest array is removed", []int32{4, 3, 3}, []string{"sweep-0"}, 5},
		{"the newest array is kept", []int32{1, 1, 30}, []string{"sweep-0", "sweep-1"}, 4},
	} {
		x := state.Begin(state.New(), 1, 1)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: fsm.StateVersion})
		end := func(j *pb.Job, ms int64) {
			j.SubmitIndex, j.SubmitOrdinal, j.State = 1, x.NextSubmitOrdinal(), pb.JobState_JOB_STATE_PENDING
			if f := x.PutJob(state.CopyJob(j)); f != nil {
				t.Fatalf("PutJob() = %v, want no fault", f)
			}
			j.State, j.FinishedMs = pb.JobState_JOB_STATE_CANCELLED, ms
			if f := x.PutJob(j); f != nil {
				t.Fatalf("PutJob() = %v, want no fault", f)
			}
		}
		end(&pb.Job{Id: "mine-1", Spec: &pb.JobSpec{Name: "mine"}}, 10)
		for i, copies := range c.copies {
			id := "sweep-" + string(rune('0'+i))
			end(&pb.Job{Id: id, Spec: &pb.JobSpec{Name: "sweep", Array: &pb.ArraySpec{Count: copies}}}, int64(100*i+200))
			for n := range copies {
				end(&pb.Job{Id: state.ChildJobID(id, n), Parent: id, ArrayIndex: n, Spec: &pb.JobSpec{Name: "sweep"}}, int64(100*i+150))
			}
		}
		before, old, arrays := New(Config{MaxRetainedJobs: 8, JobRetention: time.Hour}, x.Commit(), 0).findExpiredJobs()
		if !slices.Equal(arrays, c.arrays) || old != c.old || before > 10 {
			t.Errorf("%s: findExpiredJobs() = cutoff %d, arrays %v, %d jobs; want arrays %v and %d jobs, and a cutoff of at most 10",
				c.name, before, arrays, old, c.arrays, c.old)
		}
	}
}

// TestManyFinishedJobsTriggerImmediateCleanup checks that a large number of finished jobs is
// removed from the state without waiting for the periodic cleanup.
func TestManyFinishedJobsTriggerImmediateCleanup(t *testing.T) {
	for ended, want := range map[int]bool{100: false, maxRecordsPerCollect + 1: true} {
		c := New(Config{MaxRetainedJobs: 8}, state.New(), 0)
		x := state.Begin(state.New(), 1, 1)
		x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 6})
		for i := range ended {
			j := &pb.Job{Id: fmt.Sprint("j-", i), Spec: &pb.JobSpec{GenerateName: "j"}, SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal(), State: pb.JobState_JOB_STATE_PENDING}
			x.PutJob(state.CopyJob(j))
			j.State, j.FinishedMs = pb.JobState_JOB_STATE_CANCELLED, int64(i+1)
			if f := x.PutJob(j); f != nil {
				t.Fatalf("PutJob() = %v, want no fault", f)
			}
		}
		c.Step(StateChanged{State: x.Commit()}, time.Millisecond)
		collects := slices.ContainsFunc(c.Ready(), func(e Effect) bool {
			p, _ := e.(ProposeCommands)
			return slices.ContainsFunc(p.Commands, func(c *pb.Command) bool { return c.GetCollect() != nil })
		})
		if collects != want {
			t.Errorf("with %d finished jobs, the controller proposed an immediate cleanup: %v, want %v", ended, collects, want)
		}
	}
}

func TestCleanupSelectsOnlyExpiredTemporaryVersions(t *testing.T) {
	const now = 30 * dayMS
	x := state.Begin(state.New(), 1, now)
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: 7})
	x.PutArtifact(&pb.Artifact{Name: "code", Tags: []*pb.ArtifactTag{{Name: "best", Version: 5}}})
	for _, v := range []*pb.ArtifactVersion{
		{Version: 1, KeepMs: dayMS},
		{Version: 2}, // permanent
		{Version: 3, KeepMs: dayMS, UsedMs: now - dayMS},
		{Version: 4, KeepMs: dayMS, Pin: &pb.ArtifactPin{}},
		{Version: 5, KeepMs: dayMS}, // tagged
		{Version: 6, KeepMs: dayMS}, // input of a pending job
	} {
		v.Artifact = "code"
		x.PutArtifactVersion(v)
	}
	role := &pb.RoleSpec{Inputs: []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "code", Version: 6}}}}
	if f := x.PutJob(&pb.Job{Id: "train-1", Spec: &pb.JobSpec{Name: "train", Roles: []*pb.RoleSpec{role}},
		SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal(), State: pb.JobState_JOB_STATE_PENDING}); f != nil {
		t.Fatalf("PutJob() = %v, want no fault", f)
	}
	if got := New(Config{}, x.Commit(), 0).findExpiredVersions(); len(got) != 1 || got[0].Name != "code" || got[0].Version != 1 {
		t.Errorf("findExpiredVersions() = %v, want only code@1", got)
	}
}

func TestArrayOutputExpiresAsAWhole(t *testing.T) {
	const now = 100 * dayMS
	x := state.Begin(state.New(), 1, now)
	x.PutCluster(&pb.ClusterMeta{ClusterId: "c", StateVersion: fsm.StateVersion})
	x.PutArtifact(&pb.Artifact{Name: "tokens", Tags: []*pb.ArtifactTag{{Name: "v1", Version: 6}}})
	arrays := []string{"old-1", "recent-1", "tagged-1", "running-1"}
	for i := range 2 * len(arrays) {
		array := arrays[i/2]
		v := &pb.ArtifactVersion{Artifact: "tokens", Version: uint64(i + 1), KeepMs: dayMS, Array: array}
		v.JobId = state.ChildJobID(array, int32(i%2))
		v.ArrayPart = &pb.ArrayPart{Array: array, Count: 2}
		if v.Version == 4 {
			v.UsedMs = now
		}
		x.PutArtifactVersion(v)
	}
	running := &pb.Job{Id: "running-1", Spec: &pb.JobSpec{Name: "running"}, State: pb.JobState_JOB_STATE_PENDING}
	running.SubmitIndex = 1
	running.SubmitOrdinal = x.NextSubmitOrdinal()
	if f := x.PutJob(running); f != nil {
		t.Fatalf("PutJob() = %v, want no fault", f)
	}
	if got := New(Config{}, x.Commit(), 0).findExpiredVersions(); len(got) != 1 || got[0].Version != 2 {
		t.Errorf("findExpiredVersions() = %v, want only tokens@2, the newest part of old-1", got)
	}
}
