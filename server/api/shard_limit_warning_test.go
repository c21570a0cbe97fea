package api

import (
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestSubmitWarnsIfKeptCheckpointsExceedShardLimit(t *testing.T) {
	for _, c := range []struct {
		checkpoint *pb.CheckpointSpec
		warns      bool
	}{
		{nil, false},
		{&pb.CheckpointSpec{Keep: 16}, false},
		{&pb.CheckpointSpec{Keep: 17}, true},
		{&pb.CheckpointSpec{Keep: 17, Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST}, false},
	} {
		spec := &pb.JobSpec{Checkpoint: c.checkpoint, Roles: []*pb.RoleSpec{{Count: 4000}, {Count: 96}}}
		got := strings.Join(newSubmitResponse(t.Context(), state.New(), spec, &pb.Result{}).Warnings, "\n")
		if strings.Contains(got, "keeps at most 16 checkpoints") != c.warns {
			t.Errorf("the warnings for checkpoint {%v} are %q, want a warning: %t", c.checkpoint, got, c.warns)
		}
	}
}
