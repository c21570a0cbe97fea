package taskdir

import (
	"fmt"
	"slices"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file derives the properties of a task from its assignment.

// Key returns the key of a task's checkpoints, without the step.
func Key(a *pb.Assignment) checkpoint.Key {
	return checkpoint.Key{Job: a.GetTask().GetJobId(), Epoch: a.GetTask().GetEpoch(), Rank: a.GetTask().GetRank()}
}

// RecordsTree reports whether a task's checkpoints are whole directories.
func RecordsTree(a *pb.Assignment) bool {
	return a.GetAttempt().GetCheckpointTrees() && a.GetCheckpoint() != nil && a.GetSpareOf() == ""
}

// SavesPerRank reports whether each rank of the job saves its own shard.
func SavesPerRank(spec *pb.CheckpointSpec) bool {
	return spec.GetRanks() == pb.CheckpointRanks_CHECKPOINT_RANKS_EACH
}

// MayRestoreOwnPart reports whether a rank of the job can resume without the files of the other ranks.
func MayRestoreOwnPart(spec *pb.CheckpointSpec) bool {
	return spec.GetRestore() == pb.CheckpointRestore_CHECKPOINT_RESTORE_OWN || spec.GetMemoryEveryMs() > 0
}

// IsInteractive reports whether a task is a shell or a notebook in a private working directory.
func IsInteractive(a *pb.Assignment) bool {
	return a.GetRole().GetWorkdir() == "" && taskconventions.IsInteractive(a.GetRole().GetCommand(), a.GetRole().GetPorts())
}

// IsWrittenFilesInput reports whether an input has the files that an earlier task wrote.
func IsWrittenFilesInput(in *pb.AssignedInput) bool {
	return in.GetPath() == taskconventions.WrittenFilesInput
}

// RestoreScope returns the scope of the copies that the node's ranks of an attempt share, as they
// would on a shared file system.
func RestoreScope(a *pb.Assignment) string {
	return fmt.Sprintf("restore %s %d", a.GetTask().GetJobId(), a.GetTask().GetEpoch())
}

// ResumeHoldings returns the parts from which a task resumes, by digest.
func ResumeHoldings(a *pb.Assignment) map[checkpoint.Digest]*pb.Holding {
	holdings := map[checkpoint.Digest]*pb.Holding{}
	for _, holding := range append(slices.Clip(a.GetResumeParts()), a.GetResume()) {
		if d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256()); err == nil {
			holdings[d] = holding
		}
	}
	return holdings
}
