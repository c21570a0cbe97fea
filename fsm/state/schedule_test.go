package state

import (
	"fmt"
	"math"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestDailyUsageRecordsAreOrderedAndDoNotOverflow checks that usage records are returned in order
// from any start day, that user names may contain any byte, and that sums do not overflow.
func TestDailyUsageRecordsAreOrderedAndDoNotOverflow(t *testing.T) {
	x := Begin(New(), 1, 9*DayMS)
	add := func(day int64, user string, gpu, cpu, jobs int64) {
		x.AddUsage(&pb.UsageDay{Day: day, Queue: "q", User: user, GpuMilliMs: gpu, CpuMilliMs: cpu, Jobs: jobs})
	}
	for _, day := range []int64{300, 2, 0, 299} {
		add(day, "a\x00b", 1, 2, 3)
		add(day, "a", 4, 5, 6)
	}
	add(300, "a", math.MaxInt64, SaturatingMul(math.MaxInt64/2, 3), 1)
	s := x.Commit()
	show := func(from int64) (out []string) {
		for u := range s.UsageDays(from) {
			out = append(out, fmt.Sprintf("%d %q %d %d %d", u.Day, u.User, u.GpuMilliMs, u.CpuMilliMs, u.Jobs))
		}
		return out
	}
	want := []string{`299 "a" 4 5 6`, `299 "a\x00b" 1 2 3`, `300 "a" 9223372036854775807 9223372036854775807 7`, `300 "a\x00b" 1 2 3`}
	if got := show(3); !slices.Equal(got, want) {
		t.Errorf("the usage records of the latest days = %q, want %q", got, want)
	}
	if got := show(-1); len(got) != 8 {
		t.Errorf("the usage records of all days = %q, want 8 records", got)
	}
	for range s.UsageDays(0) { // the iterator must support an early break
		break
	}
	x = Begin(s, 2, 0)
	for _, u := range x.UsageBefore(299, 3) {
		x.DeleteUsage(u)
	}
	if x.UsageCount() != 5 || x.HasUsage(0, "q", "a") || !x.HasUsage(299, "q", "a") {
		t.Errorf("UsageCount() after pruning = %d, want 5 records, without day 0 and with day 299", x.UsageCount())
	}
	if SaturatingMul(1<<20, 1<<20) != 1<<40 || SaturatingAdd(1, 2) != 3 {
		t.Errorf("SaturatingMul(1<<20, 1<<20) = %d and SaturatingAdd(1, 2) = %d, want 1<<40 and 3",
			SaturatingMul(1<<20, 1<<20), SaturatingAdd(1, 2))
	}
}

// TestChildJobsAreIndexedByParent checks that the child jobs of an array are found by parent and
// not by name, and are counted in their queue. Propagation stays pending until a stop of the parent
// has reached every child. A restored state must give the same results.
func TestChildJobsAreIndexedByParent(t *testing.T) {
	x := Begin(New(), 1, 1000)
	x.NextJobNumber("a")
	spec := &pb.JobSpec{Name: "a", Array: &pb.ArraySpec{Count: 2}}
	parent := &pb.Job{Id: "a-1", Spec: spec, State: pb.JobState_JOB_STATE_RUNNING, SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal(), Copies: 2, CopiesUnfinished: 2}
	mustSucceed(t, x.PutJob(parent))
	for n := range int32(2) {
		mustSucceed(t, x.PutJob(&pb.Job{Id: ChildJobID("a-1", n), Parent: "a-1", Spec: &pb.JobSpec{Name: "a"}, State: pb.JobState_JOB_STATE_PENDING,
			SubmitIndex: 1, SubmitOrdinal: x.NextSubmitOrdinal(), ArrayIndex: n}))
	}
	s := x.Commit()
	if err := CheckInvariants(s); err != nil {
		t.Fatal(err)
	}
	if s.FindJob("a").Id != "a-1" || s.HasPendingPropagation() || s.QueueCount(DefaultQueue) != (QueueCount{Pending: 2, Parents: 1}) || s.QueueCount(DefaultQueue).Unfinished() != 3 {
		t.Errorf("FindJob(a) = %v and QueueCount() = %v, want job a-1, 2 pending jobs, 1 parent and no pending propagation",
			s.FindJob("a"), s.QueueCount(DefaultQueue))
	}
	x = Begin(s, 2, 2000)
	stopping := CopyJob(x.Job("a-1"))
	stopping.State, stopping.StopRequested = pb.JobState_JOB_STATE_STOPPING, true
	mustSucceed(t, x.PutJob(stopping))
	s = x.Commit()
	r := NewRestorer()
	for rec := range s.SnapshotRecords() {
		if err := r.Add(rec); err != nil {
			t.Fatal(err)
		}
	}
	for _, s := range []*State{s, r.Finish(2, 2000)} {
		x := Begin(s, 3, 3000)
		id, ended, ok := x.NextPendingPropagation()
		if id != "a-1" || ended || !ok || !s.HasPendingPropagation() || len(x.OpenChildIDs("a-1", -1)) != 2 {
			t.Errorf("NextPendingPropagation() = %s, %t, %t, want a-1, false, true and 2 open child jobs", id, ended, ok)
		}
		for _, id := range x.OpenChildIDs("a-1", 9) {
			j := CopyJob(x.Job(id))
			j.State, j.StopRequested, j.FinishedMs = pb.JobState_JOB_STATE_CANCELLED, true, 3000
			mustSucceed(t, x.PutJob(j))
		}
		if x.Commit().HasPendingPropagation() {
			t.Error("HasPendingPropagation() after the child jobs were stopped = true, want false")
		}
	}
}
