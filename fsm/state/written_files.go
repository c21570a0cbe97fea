package state

import (
	"cmp"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// WrittenFilesArtifact returns the name of the artifact with the written files of a rank. The
// artifact has one version for each attempt.
func WrittenFilesArtifact(job *pb.Job, rank int32) string {
	return taskconventions.WrittenFilesArtifact(job.Id, job.SubmittedMs, rank, "")
}

// ArtifactCount returns the number of artifacts.
func (s *State) ArtifactCount() int { return s.artifacts.Len() }

// WrittenFiles returns the stored written files of a rank, oldest attempt first. A version that was
// adopted after a restore has no epoch, and follows the version before it.
func (s *State) WrittenFiles(job *pb.Job, rank int32) (versions []*pb.ArtifactVersion) {
	epochs := map[*pb.ArtifactVersion]uint64{}
	var highest uint64
	for v := range s.ArtifactVersions(WrittenFilesArtifact(job, rank)) {
		if v.JobId == job.Id || v.Adopted {
			highest = max(highest, v.Epoch)
			epochs[v] = cmp.Or(v.Epoch, highest)
			versions = append(versions, v)
		}
	}
	slices.SortStableFunc(versions, func(a, b *pb.ArtifactVersion) int { return cmp.Compare(epochs[a], epochs[b]) })
	return versions
}

// IsVersionOfUnfinishedJob reports whether v holds written files of a job that has not finished.
// Such a version does not expire.
func (s *State) IsVersionOfUnfinishedJob(v *pb.ArtifactVersion) bool {
	job := s.Job(v.JobId)
	return taskconventions.IsWrittenFilesArtifact(v.Artifact) && job != nil && !IsJobFinished(job.State)
}

// WrittenFilesNameError returns the error for a user who writes to a reserved name.
func WrittenFilesNameError(name string) *pb.Fault {
	return NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "store the files under another name", "the artifact name %s is reserved for the written files of a job", name)
}

// RestoresWrittenFiles reports whether each attempt of a job starts with the files of the previous
// attempt.
func RestoresWrittenFiles(job *pb.Job) bool {
	roles := job.GetSpec().GetRoles()
	return len(roles) > 0 && roles[0].Workdir == "" && !HasHomeVolume(job.Spec) &&
		taskconventions.IsInteractive(roles[0].Command, roles[0].Ports)
}
