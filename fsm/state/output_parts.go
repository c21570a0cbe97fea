package state

import (
	"fmt"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// MergesRanks reports whether an output has the files of all tasks of its role.
func MergesRanks(out *pb.OutputSpec) bool {
	return out.GetRanks() == pb.OutputRanks_OUTPUT_RANKS_UNSPECIFIED
}

// OutputPartArtifact returns the name of the artifact with a task's part of a merged output. The name has
// the form of written files, so the artifact is hidden and has the same readers.
func OutputPartArtifact(job *pb.Job, task *pb.Task, out *pb.OutputSpec) string {
	purpose := fmt.Sprintf("\x00output %d %s", task.Epoch, out.Artifact)
	return taskconventions.WrittenFilesArtifact(job.Id, job.SubmittedMs, task.Rank, purpose)
}

// PartOutputs returns the merged outputs to which a task contributes a part. A role's first task has no
// parts, because that task publishes the outputs.
func PartOutputs(job *pb.Job, task *pb.Task) (outputs []*pb.OutputSpec) {
	for _, role := range job.GetSpec().GetRoles() {
		for _, out := range role.Outputs {
			if role.Name == task.Role && task.Index > 0 && MergesRanks(out) {
				outputs = append(outputs, out)
			}
		}
	}
	return outputs
}
