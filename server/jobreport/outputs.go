package jobreport

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// FirstTaskArtifact returns the artifact in which the first task of a role stores a job's output.
func FirstTaskArtifact(job *pb.Job, out *pb.OutputSpec) string {
	return state.OutputArtifactName(out, job.ArrayIndex, 0)
}
