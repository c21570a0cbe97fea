package api

import (
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// shardLimitWarnings returns a warning if the checkpoints that a job keeps can have more shards than a job
// can store.
func shardLimitWarnings(spec *pb.JobSpec) []string {
	checkpoint := spec.GetCheckpoint()
	ranks := state.WorldSize(spec)
	keep := int(checkpoint.GetKeep())
	if ranks*keep <= limits.CheckpointShards || checkpoint.GetRanks() == pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST {
		return nil
	}
	fitting := limits.CheckpointShards / ranks
	return []string{fmt.Sprintf("checkpoint.keep is %d, but a job stores at most %d checkpoint shards; "+
		"if all %d ranks save a shard, llmos keeps at most %d checkpoints and deletes older ones", keep, limits.CheckpointShards, ranks, fitting)}
}
