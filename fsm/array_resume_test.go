package fsm

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestArrayResumesOnlyFromMatchingArray(t *testing.T) {
	for _, c := range []struct {
		version uint32
		array   *pb.ArraySpec
		want    string
	}{
		{8, &pb.ArraySpec{Count: 2}, "resume: a job array or cron job cannot resume from a checkpoint (hint: resume the checkpoint in a single job)"},
		{9, &pb.ArraySpec{Count: 2}, "<nil>"},
		{9, &pb.ArraySpec{Count: 3}, "resume: index 2 of job array tune-1 does not exist or has been archived (hint: omit that index, or start from scratch)"},
		{9, &pb.ArraySpec{Count: 2, Parameters: []*pb.SweepParameter{{Name: "lr", Values: []string{"1", "2"}}}},
			"resume: cannot resume from job array tune-1, which has other parameters (hint: to continue its unfinished runs, run: llmos run --continue tune-1)"},
	} {
		s := newTeamState(t, c.version)
		source := redSpec("tune")
		source.Array = &pb.ArraySpec{Count: 2}
		s.must(submitAs("ann", source))
		s.must(textCommand(`apply_plan {gangs {job_id: "tune-1_1", epoch: 1, tasks {node_id: "n-a"}}}`))
		s.must(saveStep("tune-1_1.e1.r0", 4))
		next := redSpec("next")
		next.Array = c.array
		next.Resume = &pb.ResumeSpec{Job: "tune"}
		wantFault(t, s.apply(submitAs("ann", next)), c.want)
		if job := s.State().Job("next-1_1"); job != nil && job.SavedStep != 4 {
			t.Errorf("index 1 starts from step %d, want 4", job.SavedStep)
		}
	}
}
