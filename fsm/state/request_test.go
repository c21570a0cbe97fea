package state

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobIDsAreNotReusedAfterNameCounterIsPruned checks that job IDs such as train-3 stay unique
// after the counter for the job name is removed, and that the counter of a name still in use is
// kept.
func TestJobIDsAreNotReusedAfterNameCounterIsPruned(t *testing.T) {
	x := Begin(New(), 1, 1)
	guaranteed := map[string]bool{}
	for round := range 3 {
		for n := range 300 {
			name := fmt.Sprintf("name%d", n)
			for range n%3 + 1 {
				id := JobID(name, x.NextJobNumber(name))
				if guaranteed[id] {
					t.Fatalf("round %d: NextJobNumber() reused the job ID %s, want a new ID", round, id)
				}
				guaranteed[id] = true
			}
			x.DeleteNameSequence(name)
			if x.HasJobName(name) {
				t.Fatalf("HasJobName(%s) after DeleteNameSequence() = true, want false", name)
			}
		}
	}
	job := &pb.Job{Id: "kept-1", Spec: &pb.JobSpec{Name: "kept"}, State: pb.JobState_JOB_STATE_PENDING, SubmitIndex: 1}
	x.NextJobNumber("kept")
	if f := x.PutJob(job); f != nil {
		t.Fatalf("PutJob() = %v, want nil", f)
	}
	if x.DeleteNameSequence("kept"); !x.HasJobName("kept") {
		t.Error("HasJobName(kept) after DeleteNameSequence() = false, want true while a job has that name")
	}
}

// TestIdempotencyKeysOfUnfinishedJobsAreNotEvicted checks that the oldest idempotency keys are
// selected for removal, except for the keys of unfinished jobs.
func TestIdempotencyKeysOfUnfinishedJobsAreNotEvicted(t *testing.T) {
	x := Begin(New(), 1, 1)
	for n := range 10 {
		id := fmt.Sprintf("job-%d", n)
		if n < 2 {
			if f := x.PutJob(&pb.Job{Id: id, Spec: &pb.JobSpec{Name: "job"}, State: pb.JobState_JOB_STATE_PENDING, SubmitOrdinal: uint32(n), RequestId: "r-" + id}); f != nil {
				t.Fatalf("PutJob() = %v, want nil", f)
			}
		}
		x.PutRequestRecord(&pb.RequestRecord{RequestId: "r-" + id, JobId: id, TimeMs: int64(n + 1)})
	}
	for limit, want := range map[int]string{8: "[]", 20: "[]", 6: "[r-job-2 r-job-3]", 0: "[r-job-2 r-job-3 r-job-4]"} {
		if got := fmt.Sprint(x.SurplusRequests(limit, 3)); got != want {
			t.Errorf("SurplusRequests(%d, 3) with 10 keys, 2 of which belong to unfinished jobs, = %s, want %s", limit, got, want)
		}
	}
}
