package state

import (
	"cmp"
	"iter"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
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

// IsVersionOfUnfinishedJob reports whether v holds written files of a job that has not finished, or is a part of
// the output of an array that has not finished. Such a version does not expire.
func (s *State) IsVersionOfUnfinishedJob(v *pb.ArtifactVersion) bool {
	job := WriterOfFiles(s, v)
	if v.ArrayPart != nil {
		job = s.Job(v.Array)
	}
	return job != nil && !IsJobFinished(job.State)
}

// ResultDeletedEvent is the kind of the event that records the deletion of checkpoints or written files.
const ResultDeletedEvent = "result.deleted"

// HasOldResults reports whether a job has finished so long ago that its stored results give way to a lack of disk
// space. job may be nil.
func HasOldResults(job *pb.Job, nowMS int64) bool {
	return IsJobFinished(job.GetState()) && nowMS-job.FinishedMs >= taskconventions.WrittenFilesRetention.Milliseconds()
}

// IsPoolWaitOver reports whether a pool has tried to release the host of n for so long that old results give way to the
// release. n may be nil.
func IsPoolWaitOver(n *pb.Node, nowMS int64) bool {
	return n.GetDrain().GetForPool() && nowMS-n.Drain.SinceMs >= taskconventions.WrittenFilesRetention.Milliseconds()
}

// WrittenFileVersions iterates over the versions of all artifacts with written files.
func (s *State) WrittenFileVersions() iter.Seq[*pb.ArtifactVersion] {
	return func(yield func(*pb.ArtifactVersion) bool) {
		for a := range s.Artifacts() {
			if stored.Purpose(a.Purpose, a.Name, nil).Kind != stored.WrittenFiles {
				continue
			}
			for v := range s.ArtifactVersions(a.Name) {
				if !yield(v) {
					return
				}
			}
		}
	}
}

// WriterOfFiles returns the job whose tasks have stored v as their written files. It returns nil for any other
// version, and for an archived job.
func WriterOfFiles(r ArtifactReader, v *pb.ArtifactVersion) *pb.Job {
	purpose := PurposeOf(r, v.Artifact)
	if purpose.Kind != stored.WrittenFiles {
		return nil
	}
	if !v.Adopted {
		return r.Job(v.JobId)
	}
	if job := r.Job(purpose.JobId); job != nil && v.Artifact == WrittenFilesArtifact(job, purpose.Rank) { // a restore can reuse an ID
		return job
	}
	return nil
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
