package fsm

import (
	"fmt"
	"testing"

	"llmos/fsm/state"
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

func TestContinuedArrayKeepsScoresUpToResumedStep(t *testing.T) {
	s := newTeamState(t, 9)
	source := trainerWith(redSpec("eval"))
	source.Array = &pb.ArraySpec{Count: 2}
	s.must(submitAs("ann", source))
	s.must(textCommand(`apply_plan {gangs {job_id: "train-1_1", epoch: 1, tasks {node_id: "n-a"}}}`))
	for i, step := range []int{10, 20, 30} {
		s.must(saveStep("train-1_1.e1.r0", step))
		id := fmt.Sprint("train-eval-", i+1)
		s.must(textCommand(`apply_plan {gangs {job_id: %q, epoch: 1, tasks {node_id: "n-a"}}}`, id))
		s.must(taskReport(id+".e1.r0", `SUCCEEDED, metrics {metrics {name: "score", count: 1, last: 1}}`))
	}
	newest := state.NewestUsableStep(s.State().SavedSteps("train-1_1"))
	lose := &pb.LoseCheckpoint{NodeId: "n-a", Checkpoint: newest.Main()}
	s.must(&pb.Command{Op: &pb.Command_LoseCheckpoint{LoseCheckpoint: lose}})
	next := redSpec("next")
	next.Array = &pb.ArraySpec{Count: 2}
	next.Resume = &pb.ResumeSpec{Job: "train-1"}
	s.must(submitAs("ann", next))
	for id, want := range map[string]string{"train-1_1": "3: 10 20 30", "next-1_1": "2: 10 20", "next-1_0": ""} {
		got := ""
		for _, m := range s.State().Job(id).EvaluationMetrics {
			got += fmt.Sprint(m.Count, ":")
			for _, score := range m.Scores {
				got += fmt.Sprint(" ", score.Step)
			}
		}
		if got != want {
			t.Errorf("job %s has the score count and steps %q, want %q", id, got, want)
		}
	}
}
