package state

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestOwnerLinksCoverEveryRelationAtAnyDepth(t *testing.T) {
	r := NewRestorer()
	for i, j := range []*pb.Job{
		{Id: "driver-1", RequestId: "nightly"},
		{Id: "array-1", RequestId: TaskRequestID("driver-1", "a")},
		{Id: "array-1_0", Parent: "array-1"},
		{Id: "spare-1", Standby: &pb.Standby{Of: "array-1_0"}},
		{Id: "other-1", RequestId: TaskRequestID("driver-10", "a")},
		{Id: "cycle-1", RequestId: TaskRequestID("cycle-1", "a")},
	} {
		j.Spec = &pb.JobSpec{}
		j.State = pb.JobState_JOB_STATE_PENDING
		j.SubmitIndex = uint64(i + 1)
		if err := r.Add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: j}}); err != nil {
			t.Fatal(err)
		}
	}
	s := r.Finish(10, 0)

	var inScope []string
	for j := range s.JobsFrom(nil, false) {
		if s.IsOwnedBy(j, "driver-1") {
			inScope = append(inScope, j.Id)
		}
	}
	if want := []string{"array-1", "array-1_0", "spare-1"}; !slices.Equal(inScope, want) {
		t.Errorf("IsOwnedBy(driver-1) is true for %v, want %v", inScope, want)
	}
	for link, want := range map[OwnerLink][]string{
		{"driver-1", Submitted}: {"array-1"},
		{"driver-1", Child}:     nil,
		{"array-1", Child}:      {"array-1_0"},
		{"array-1_0", Spare}:    {"spare-1"},
	} {
		var got []string
		for j := range s.OwnedJobs(link) {
			got = append(got, j.Id)
		}
		if !slices.Equal(got, want) {
			t.Errorf("OwnedJobs(%v) = %v, want %v", link, got, want)
		}
	}
}
