package archive

import (
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestTombstoneHidesJobAndChildrenAlsoAfterRebuild(t *testing.T) {
	a := openTestArchive(t, DefaultRetention)
	addJobs(t, a, 1, newArrayJobs("sweep-1", 1, 3)...)
	addJobs(t, a, 2, newFailedJob("sweep-10", 2, 0, 5))
	addJobs(t, a, 3, state.ArchivedJob{Job: &pb.Job{Id: "sweep-1"}, Deleted: true})
	check := func(when string) {
		for _, id := range []string{"sweep-1", "sweep-1_1"} {
			if found, err := a.FindJob(id); found != nil || err != nil {
				t.Errorf("%s: FindJob(%s) = %v, %v, want no job", when, id, found, err)
			}
		}
		jobs, err := a.ListJobs(ListOptions{Limit: 10})
		if err != nil || len(jobs) != 1 || jobs[0].Job.Id != "sweep-10" {
			t.Errorf("%s: ListJobs() = %v, %v, want only sweep-10", when, jobs, err)
		}
	}
	check("after the deletion")
	if err := a.rebuild(nil, nil); err != nil {
		t.Fatal(err)
	}
	check("after a rebuild")
}
