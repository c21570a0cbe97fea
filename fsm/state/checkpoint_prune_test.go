package state

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestCheckpointUsedForResumeIsNotPrunedUntilAttemptEnds(t *testing.T) {
	job := &pb.Job{Spec: &pb.JobSpec{Checkpoint: &pb.CheckpointSpec{Keep: 1}}}
	steps := []SavedStep{{Epoch: 2, Step: 30, Usable: true}, {Epoch: 1, Step: 20, Usable: true}, {Epoch: 1, Step: 10, Usable: true}}
	for attemptState, want := range map[pb.AttemptState][]int64{
		pb.AttemptState_ATTEMPT_STATE_LIVE:  {10},
		pb.AttemptState_ATTEMPT_STATE_ENDED: {20, 10},
	} {
		attempt := &pb.Attempt{Epoch: 2, State: attemptState, Resume: steps[1].ResumePoint()}
		var got []int64
		for _, s := range PrunableSteps(job, ReadRetentionNeeds(oneAttempt{New(), attempt}, job, steps), steps) {
			got = append(got, s.Step)
		}
		if !slices.Equal(got, want) {
			t.Errorf("with the attempt in state %s, the prunable checkpoint steps are %v, want %v", attemptState, got, want)
		}
	}
}

type oneAttempt struct {
	*State
	attempt *pb.Attempt
}

func (s oneAttempt) Attempt(string, uint64) *pb.Attempt { return s.attempt }
